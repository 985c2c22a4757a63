// .ci/lint-members runs ESLint and tsc on the page, in the versions that it pins for the members.
const js = require('@eslint/js');

const parsesHTML = ['innerHTML', 'outerHTML', 'insertAdjacentHTML'];

module.exports = [
  js.configs.recommended,
  {
    rules: {
      'no-undef': 'off', // tsc knows the browser's globals
      eqeqeq: 'error',
      'prefer-const': 'error',
      'no-restricted-properties': ['error', ...parsesHTML.map((property) => ({ property, message: 'Use dom.js, which treats names as text.' }))],
    },
  },
];

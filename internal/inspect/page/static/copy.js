// Offers commands, and copies them to the clipboard.

import { byId, fill, h } from './dom.js';

const toastMs = 5000;
let timer = 0;

/**
 * A button that copies a command.
 * @param {string} command empty if there is none
 */
export function copyButton(command) {
  return command !== '' && h('button', { class: 'copy', title: command, 'aria-label': `Copy ${command}` });
}

/**
 * A command in full, with its button.
 * @param {string} command
 */
export function commandLine(command) {
  const words = command.split(/( )/).map((word) => (word.startsWith('--') ? h('span', 'flag', word) : word));
  return command !== '' && h('p', 'command', h('code', '', ...words), copyButton(command));
}

export function listenForCopies() {
  document.addEventListener('click', (event) => {
    if (event.target instanceof HTMLElement && event.target.matches('.copy')) void copy(event.target.title);
  });
}

/** @param {string} command */
async function copy(command) {
  const toast = byId('toast');
  const say = (/** @type {string} */ text) => fill(toast, h('p', '', text, h('code', '', command)));
  clearTimeout(timer);
  say('Copied ');
  try {
    await navigator.clipboard.writeText(command);
  } catch {
    // Plain http has no navigator.clipboard. The old way copies the selection.
    getSelection()?.selectAllChildren(toast.querySelectorAll('code')[0]);
    if (!document.execCommand('copy')) say('Copy this with the keyboard: ');
  }
  timer = setTimeout(() => fill(toast), toastMs);
}

name: languages
description: Installs the languages of the outside clients, because Debian's releases of them are too old.
runs:
  using: composite
  steps:
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        # Spark and Storm need Java 8. The last version is the default.
        java-version: |
          8
          25
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-python@v7
      with:
        python-version-file: .python-version

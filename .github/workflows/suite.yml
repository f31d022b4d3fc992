# The job that both other workflows call. It runs `.ci/run` as root on Debian 12.
name: suite

on:
  workflow_call:
    inputs:
      suite:
        description: The argument of .ci/run, which is empty for the CI suite.
        type: string
        default: ''
      minutes:
        description: The time limit of the job.
        type: number
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: node:20-bookworm
      # The fault injection creates network namespaces and mounts small file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4.2.2
        with:
          # The tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2.0.5
        with:
          init-shell: none
      - run: .ci/run ${SUITE:+"$SUITE"}
        env:
          SUITE: ${{ inputs.suite }}
      - uses: actions/upload-artifact@v4.6.2
        if: ${{ always() }}
        with:
          name: logs
          path: |
            .build/logs/
            .build/results.jsonl
          include-hidden-files: true

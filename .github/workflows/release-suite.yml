# Runs the release suite with fresh seeds, every week and on request before a release.
name: release suite

on:
  schedule:
    - cron: '17 2 * * 0'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    uses: ./.github/workflows/suite.yml
    with:
      suite: release
      minutes: 360

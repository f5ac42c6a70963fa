# actionlint has checked this workflow, but it has not run on GitHub yet.
name: Nightly seeds

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The log begins and ends with the commands that replay the seeds.
      - run: .ci/seeds 2000 --optimized
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: broken-seed
          path: target/ci/broken-seed.json
          if-no-files-found: ignore

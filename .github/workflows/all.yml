# actionlint has checked this workflow, but it has not run on GitHub yet.
name: All steps

on:
  schedule:
    - cron: '47 1 * * *'
  workflow_dispatch:
  workflow_call:
    inputs:
      needs-kubelets:
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  build:
    uses: ./.github/workflows/steps.yml
    with:
      list: all
      builds: save

  run:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        # Together, these are `.ci/run all`.
        list: [always, all/simulation, all/processes, all/clients, all/pipeline, all/matrix, all/compose, all/kubernetes, all/packages]
    uses: ./.github/workflows/steps.yml
    with:
      list: ${{ matrix.list }}
      builds: use
      needs-kubelets: ${{ inputs.needs-kubelets || false }}

  # This is no step of .ci/run, because it needs the database of RustSec, which changes without a commit.
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: deny
          create-args: cargo-deny rust
      - run: micromamba run --name deny cargo-deny --locked check advisories
        shell: bash -el {0}

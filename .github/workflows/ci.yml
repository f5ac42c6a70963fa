# actionlint has checked this workflow, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  always:
    uses: ./.github/workflows/steps.yml
    with:
      list: always

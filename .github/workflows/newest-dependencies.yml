# Users get the newest dependencies, so a weekly run shows when a release of one breaks twistedkv.
# This workflow has been checked with actionlint, but has not run yet.
name: Newest dependencies

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    uses: ./.github/workflows/ci.yml
    with:
      newest-dependencies: true

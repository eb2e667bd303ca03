# A GitHub Actions workflow for docs/deploy.md. Save it as .github/workflows/deploy.yml, next to the guide's files.
#
# Each pull request and push shows its changes, with the revision of the preview. To apply those of a push, run:
#
#   gh workflow run deploy -f commit=COMMIT -f revision=REVISION
#
# It needs a private repository, and a runner that can reach the cluster and whose Python has twistedkv. Set the variables
# KV_ENDPOINTS and KV_CA (ca.crt). The secrets KV_CERT and KV_KEY have the certificate of the user "review" in the
# repository, and that of "deploy" in the environment "production", which needs a paid plan. Limit it to the branch main.
name: deploy

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 * * * *"
  workflow_dispatch:
    inputs:
      commit:
        description: The full ID of the commit that was reviewed
        required: true
      revision:
        description: The revision that its preview has printed
        required: true

permissions:
  contents: read

env:
  TWISTEDKVCTL_ENDPOINTS: ${{ vars.KV_ENDPOINTS }}
  FILES: base.yaml prod.yaml --to=prod/ --prune --exclude=secrets

jobs:
  review:
    if: github.event_name != 'workflow_dispatch'
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v7
      - &certificates
        name: Save the certificates
        env:
          CACERT: ${{ vars.KV_CA }}
          CERT: ${{ secrets.KV_CERT }}
          KEY: ${{ secrets.KV_KEY }}
        run: |
          umask 077
          for name in CACERT CERT KEY; do
            printenv "$name" > "$RUNNER_TEMP/$name"
            echo "TWISTEDKVCTL_$name=$RUNNER_TEMP/$name" >> "$GITHUB_ENV"
          done
      - name: Check and show the changes
        if: github.event_name != 'schedule'
        run: tkv import $FILES --check='python check.py' --dry-run --show-all
      - name: Fail if production differs from the repository
        if: github.event_name == 'schedule'
        run: tkv import $FILES --dry-run --exit-code

  apply:
    if: github.event_name == 'workflow_dispatch'
    environment: production
    concurrency: production
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v7
      - *certificates
      - name: Apply the reviewed changes
        env:
          COMMIT: ${{ inputs.commit }}
          REVISION: ${{ inputs.revision }}
        run: |
          [ "$COMMIT" = "$GITHUB_SHA" ] || { echo "The branch is at another commit: $GITHUB_SHA"; exit 1; }
          tkv import $FILES --if-unchanged-since="$REVISION" --message="$GITHUB_SHA" --yes

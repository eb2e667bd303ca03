# A GitHub Actions workflow for docs/deploy.md. Save it as .github/workflows/deploy.yml, next to the guide's files.
#
# It needs a private repository, and a runner that has tkv and can reach the cluster. Set the variables KV_ENDPOINTS and
# KV_CA (ca.crt). The secrets KV_CERT and KV_KEY have the certificate of the user "review" in the repository, and that of
# "deploy" in the environment "production". Give that environment required reviewers, who approve the preview.
name: deploy

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 * * * *"

permissions:
  contents: read

env:
  TWISTEDKVCTL_ENDPOINTS: ${{ vars.KV_ENDPOINTS }}
  FILES: base.yaml prod.yaml --to=prod/ --prune --exclude=secrets

jobs:
  review:
    runs-on: self-hosted
    outputs:
      revision: ${{ steps.preview.outputs.revision }}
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
      - id: preview
        name: Check and show the changes
        if: github.event_name != 'schedule'
        shell: bash # With pipefail.
        run: |
          tkv import $FILES --check='python check.py' --dry-run --show-all | tee preview.txt
          sed -n 's/^Compared with revision \([0-9]*\).*/revision=\1/p' preview.txt >> "$GITHUB_OUTPUT"
      - name: Fail if production differs from the repository
        if: github.event_name == 'schedule'
        run: tkv import $FILES --dry-run --exit-code

  apply:
    if: github.event_name == 'push'
    needs: review
    environment: production
    concurrency: production
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v7
      - *certificates
      - name: Apply the reviewed changes
        env:
          REVISION: ${{ needs.review.outputs.revision }}
        run: tkv import $FILES --if-unchanged-since="$REVISION" --message="$GITHUB_SHA" --yes

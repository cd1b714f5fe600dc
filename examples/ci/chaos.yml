# A GitHub Actions workflow that tests your version of Galoo under faults every night. Copy it to .github/workflows, and
# set the repository variables GALOO_REPOSITORY (owner/name) and GALOO_REF (the tag or commit that you deploy).
name: Galoo chaos

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  chaos:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
        with:
          repository: ${{ vars.GALOO_REPOSITORY }}
          ref: ${{ vars.GALOO_REF }}
      - uses: actions/cache@v4
        with:
          path: ~/.cache/galoo
          key: galoo-${{ hashFiles('Cargo.lock') }}
      - name: Build Galoo and the runner
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          make jepsen
      - name: Run the workloads that resemble the game
        run: |
          status=0
          for workload in trade log leaderboard; do
            bin/galoo-jepsen run --workload "$workload" --nemesis mixed --time 5m \
              --seed "$GITHUB_RUN_NUMBER" --out "chaos-results/$workload" || status=1
          done
          exit "$status"
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: chaos-results
          path: chaos-results

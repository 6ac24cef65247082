# Runs a load on each change, compares it with the last good run, and soaks at night.
# Copy it to .github/workflows/ in your repository. docs/measuring/report.md explains its variables.
name: loadgen

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# Two jobs of one branch would start from the same history, and one run would be lost.
concurrency: loadgen-${{ github.ref }}

env:
  CREWLET_URL: ${{ vars.CREWLET_URL }}
  CREWLET_COMMIT: ${{ vars.CREWLET_COMMIT }}
  LOAD: mix --seats 1k --duration 60s --slo renew.all.p99<1s --slo renew.unknown<0.1%
  SOAK: soak --duration 30m
  # Another name forgets the earlier runs. Change it to accept a regression.
  HISTORY: loadgen-history-1

defaults:
  run:
    shell: bash

jobs:
  loadgen:
    # Runs compare only on equal machines. A runner of your own that does nothing else gives a verdict each time.
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      # A runner of your own keeps the files of its last job.
      - name: Remove earlier files
        run: rm -rf tools history report

      - id: tools
        uses: actions/cache/restore@v5
        with:
          path: tools
          key: loadgen-${{ runner.os }}-${{ runner.arch }}-${{ env.CREWLET_COMMIT }}

      - name: Install loadgen
        if: steps.tools.outputs.cache-hit != 'true'
        run: |
          : "${CREWLET_URL:?Set this variable of the repository to the git URL of Crewlet}"
          : "${CREWLET_COMMIT:?Set this variable of the repository to a commit of Crewlet}"
          # For loads on real nodes, remove --no-default-features.
          cargo install --locked --no-default-features --root tools --git "$CREWLET_URL" --rev "$CREWLET_COMMIT" loadgen

      - if: steps.tools.outputs.cache-hit != 'true'
        uses: actions/cache/save@v5
        with:
          path: tools
          key: ${{ steps.tools.outputs.cache-primary-key }}

      - uses: actions/cache/restore@v5
        with:
          path: history
          key: ${{ env.HISTORY }}/${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: ${{ env.HISTORY }}/

      - name: Run the load, or the soak at night
        env:
          # Without this secret, loadgen starts three brokers on the runner.
          NATS_URL: ${{ secrets.NATS_URL }}
        run: |
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then read -ra arguments <<<"$SOAK"; else read -ra arguments <<<"$LOAD"; fi
          [ -z "$NATS_URL" ] || export LOADGEN_URL=$NATS_URL
          status=0
          tools/bin/loadgen "${arguments[@]}" --out report --junit report/junit.xml | tee summary.txt || status=$?
          { echo "### loadgen ${arguments[0]}: exit status $status"; echo; sed 's/^/    /' summary.txt; echo; } >>"$GITHUB_STEP_SUMMARY"
          exit "$status"

      - name: Compare with the last good run
        if: github.event_name != 'schedule'
        run: |
          shopt -s nullglob
          good=(history/*.json)
          if [ ${#good[@]} -eq 0 ]; then
            echo "There is no earlier run to compare with." >>"$GITHUB_STEP_SUMMARY"
            exit 0
          fi
          tools/bin/loadgen report "${good[@]}" report --trend --html report/trend.html
          status=0
          tools/bin/loadgen compare "${good[-1]}" report --output markdown | tee -a "$GITHUB_STEP_SUMMARY" || status=$?
          # Status 4 means that the machines differed or were busy. That is no fault of the change.
          if [ "$status" -eq 4 ]; then echo "::warning::The runs cannot be compared. The summary says why."; else exit "$status"; fi

      - name: Keep this run as the last good one
        if: github.event_name != 'schedule' && github.ref == 'refs/heads/main'
        run: |
          mkdir -p history
          # A run that was disturbed does not even compare with itself.
          if tools/bin/loadgen compare report report >/dev/null; then cp report/report.json "history/$(date -u +%Y%m%dT%H%M%S).json"; fi
          find history -name '*.json' | sort | head -n -30 | xargs -r rm

      - if: github.event_name != 'schedule' && github.ref == 'refs/heads/main'
        uses: actions/cache/save@v5
        with:
          path: history
          key: ${{ env.HISTORY }}/${{ github.run_id }}-${{ github.run_attempt }}

      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: loadgen-report
          path: report

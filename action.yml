name: quorate explore
description: Searches an application for consistency bugs, and shows each finding beside its line in the pull request.

inputs:
  scenario:
    description: The scenario file.
    default: explore.toml
  baseline:
    description: A file with the known findings, so that only new ones fail the step.
    default: ""
  budget:
    description: The time after which no run begins, such as 10m. It replaces the scenario's budget.
    default: ""
  allow-partial:
    description: If true, the step passes even if the budget has left experiments untried.
    default: "false"
  shard:
    description: The share of the search to run, such as 2/4.
    default: 1/1
  upload-sarif:
    description: If true, the findings go to code scanning. That needs the permission security-events write.
    default: "true"

outputs:
  reports:
    description: The folder with explore.html, explore.json and explore.sarif.
    value: ${{ steps.search.outputs.reports }}

runs:
  using: composite
  steps:
    # Quorate gets a Python and an environment of its own, so the project keeps its versions.
    - id: python
      uses: actions/setup-python@v6
      with:
        python-version: "3.15"
        update-environment: false
    - name: Install Quorate
      shell: bash
      env:
        QUORATE_PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        "$QUORATE_PYTHON" -m venv "$RUNNER_TEMP/quorate"
        "$RUNNER_TEMP/quorate/bin/pip" install --quiet --prefer-binary "${GITHUB_ACTION_PATH}[standard]"
    # The inputs arrive as variables, because an expression inside the script would be run as code.
    - id: search
      name: Search
      shell: bash
      env:
        INPUT_SCENARIO: ${{ inputs.scenario }}
        INPUT_BASELINE: ${{ inputs.baseline }}
        INPUT_BUDGET: ${{ inputs.budget }}
        INPUT_ALLOW_PARTIAL: ${{ inputs.allow-partial }}
        INPUT_SHARD: ${{ inputs.shard }}
      run: |
        reports=$(mktemp -d "$RUNNER_TEMP/quorate-reports.XXXXXX")
        echo "reports=$reports" >> "$GITHUB_OUTPUT"
        options=("--shard=$INPUT_SHARD")
        for format in html json sarif; do options+=("--$format=$reports/explore.$format"); done
        if [ -n "$INPUT_BASELINE" ]; then options+=("--baseline=$INPUT_BASELINE"); fi
        if [ -n "$INPUT_BUDGET" ]; then options+=("--budget=$INPUT_BUDGET"); fi
        if [ "$INPUT_ALLOW_PARTIAL" = true ]; then options+=(--allow-partial); fi
        status=0
        "$RUNNER_TEMP/quorate/bin/quorate" explore "${options[@]}" -- "$INPUT_SCENARIO" || status=$?
        # An upload closes a branch's earlier alerts as fixed, so outside a pull request it needs a complete search.
        can_upload='import json, os, sys
        report = json.load(sys.stdin)
        is_pull_request = os.environ["GITHUB_REF"].startswith("refs/pull/")
        sys.exit(bool(report["error"]) or not (report["complete"] or is_pull_request))'
        if [ -s "$reports/explore.json" ] && [ -s "$reports/explore.sarif" ] &&
          "$RUNNER_TEMP/quorate/bin/python" -I -c "$can_upload" < "$reports/explore.json"; then
          echo "finished=true" >> "$GITHUB_OUTPUT"
        else
          echo "::notice::The findings are not uploaded to code scanning, because the search has failed or is incomplete."
        fi
        exit "$status"
    - name: Upload the findings
      if: ${{ !cancelled() && inputs.upload-sarif == 'true' && steps.search.outputs.finished == 'true' }}
      uses: github/codeql-action/upload-sarif@v4
      with:
        sarif_file: ${{ steps.search.outputs.reports }}/explore.sarif
        category: quorate ${{ inputs.scenario }} ${{ inputs.shard }}

# A workflow that searches each pull request in four shards. Copy it to .github/workflows/, and replace
# OWNER/quorate@COMMIT with your copy of Quorate's repository. Its action.yml describes all inputs.
# Outside a pull request, only a complete search is uploaded, because an upload closes the alerts that it lacks.
name: consistency
on: pull_request
jobs:
  explore:
    runs-on: ubuntu-latest
    permissions:
      actions: read
      contents: read
      security-events: write
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: sudo apt-get update && sudo apt-get install --yes postgresql
      - run: pip install -r requirements.txt
      - id: explore
        uses: OWNER/quorate@COMMIT
        with:
          baseline: known-findings.txt
          shard: ${{ matrix.shard }}/4
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: explore-${{ matrix.shard }}
          path: ${{ steps.explore.outputs.reports }}

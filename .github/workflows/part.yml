# One part of .ci/run or .ci/nightly. The other workflows call this once per part.
name: part
on:
  workflow_call:
    inputs:
      script: {type: string, required: true}
      part: {type: string, required: true}
      minutes: {type: number, required: true}
      runner: {type: string, default: ubuntu-24.04}
permissions:
  contents: read
jobs:
  run:
    runs-on: ${{ inputs.runner }}
    timeout-minutes: ${{ inputs.minutes }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the checks build earlier releases
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          check-latest: true # an older patch would fail the check for vulnerabilities
          cache: false # the parts compile different packages, but would share one cache key
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Allow user namespaces, which Chromium's sandbox and some tests need
        if: runner.environment == 'github-hosted'
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: ${{ inputs.script }} ${{ inputs.part }}
        env:
          SCRIPT: ${{ inputs.script }}
          PART: ${{ inputs.part }}
        run: '"$SCRIPT" "$PART"'
      - name: Upload the failed jepsen-lite runs
        if: failure() || cancelled()
        uses: actions/upload-artifact@v6
        with:
          name: jepsen-lite-${{ inputs.part }}-${{ github.run_attempt }}
          # The replicas' data can be large, and can have names that an artifact refuses.
          path: |
            /tmp/jepsen-lite-*
            !/tmp/jepsen-lite-*/**/data/**
            !/tmp/jepsen-lite-*/**/shared/**
          if-no-files-found: ignore

name: nightly
on:
  schedule:
    - cron: 23 2 * * *
  workflow_dispatch:
permissions:
  contents: read
jobs:
  part:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        include: # .ci/checks/workflows compares this list and the next job with ".ci/nightly --list"
          - {part: long, minutes: 60}
          - {part: flaky, minutes: 150}
          - {part: fuzz, minutes: 120}
          - {part: properties, minutes: 120}
          - {part: race, minutes: 150}
          - {part: adapters, minutes: 60}
          - {part: releases, minutes: 90}
          - {part: portable, minutes: 45}
          - {part: toolchains, minutes: 45}
          - {part: vulnerabilities, minutes: 20}
          - {part: deployments, minutes: 120}
          - {part: stores, minutes: 60}
          - {part: sqlfence, minutes: 45}
          - {part: lastwill, minutes: 20}
          - {part: auto-recover, minutes: 50}
          - {part: sdk, minutes: 45}
          - {part: running, minutes: 45}
          - {part: detection, minutes: 150}
          - {part: rollouts, minutes: 45}
          - {part: samples, minutes: 30}
          - {part: scale, minutes: 45}
          - {part: ledger, minutes: 60}
          - {part: soaks, minutes: 180}
          - {part: mutants, minutes: 360}
    uses: ./.github/workflows/part.yml
    with:
      script: .ci/nightly
      part: ${{ matrix.part }}
      minutes: ${{ matrix.minutes }}

  # The kubelets need cgroup v1, which GitHub's hosted runners lack. This job is skipped unless a
  # variable of the repository has the label of such a runner.
  kubernetes:
    if: vars.CGROUP_V1_RUNNER != ''
    uses: ./.github/workflows/part.yml
    with:
      script: .ci/nightly
      part: kubernetes
      minutes: 120
      runner: ${{ vars.CGROUP_V1_RUNNER }}

  macos:
    runs-on: macos-26
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
      - run: go test -timeout 40m ./...

name: changes
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: changes-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  part:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        include: # .ci/checks/workflows compares this list with ".ci/run --list"
          - {part: static, minutes: 25}
          - {part: test, minutes: 25}
          - {part: manual, minutes: 20}
          - {part: host, minutes: 20}
          - {part: sdk, minutes: 20}
          - {part: stores, minutes: 20}
          - {part: modules, minutes: 25}
          - {part: jepsen, minutes: 15}
          - {part: toolchains, minutes: 15}
          - {part: race, minutes: 25}
    uses: ./.github/workflows/part.yml
    with:
      script: .ci/run
      part: ${{ matrix.part }}
      minutes: ${{ matrix.minutes }}

  # The sample service under faults, as a user's workflow would run it.
  action:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
      - uses: ./jepsen-lite/action
        with:
          args: >-
            --seed 1 --write 'POST http://{addr}/{key}' --read 'http://{addr}/{key}'
            -- python3 jepsen-lite/example/service.py --port {port} --cluster {cluster} --store {shared}

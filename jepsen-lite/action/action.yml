name: jepsen-lite
description: Injects faults into your service, and checks that each key has one owner and that no acknowledged write is lost.
inputs:
  args:
    description: The arguments of "jepsen-lite run", with "-- COMMAND". Quotes and backslashes work as in a shell, and nothing is expanded.
    required: true
  artifact:
    description: The name of the artifact that keeps a failed run. It must be unique within the workflow.
    default: jepsen-lite-runs
  retries:
    description: How often to repeat the command while its verdict is unknown, from 0 to 9. A violation is never repeated.
    default: "0"
outputs:
  verdict:
    description: The last attempt's verdict, which is valid, violation or unknown, or error if it had none. The step fails unless it is valid.
    value: ${{ steps.run.outputs.verdict }}
runs:
  using: composite
  steps:
    - id: run
      shell: bash
      env:
        JEPSENLITE_ARGS: ${{ inputs.args }}
        JEPSENLITE_RETRIES: ${{ inputs.retries }}
      run: '"$GITHUB_ACTION_PATH/run.sh"'
    - if: failure() && steps.run.outputs.dir != ''
      uses: actions/upload-artifact@v6
      with:
        name: ${{ inputs.artifact }}
        # The replicas' data can be large, and can have names that an artifact refuses.
        path: |
          ${{ steps.run.outputs.dir }}
          !${{ steps.run.outputs.dir }}/**/data/**
          !${{ steps.run.outputs.dir }}/**/shared/**
        if-no-files-found: ignore

name: jepsen-lite
description: Injects faults into your service, and checks that each key has one owner and that no acknowledged write is lost.
inputs:
  args:
    description: The arguments of "jepsen-lite run", with "-- COMMAND". Quotes and backslashes work as in a shell, and nothing is expanded.
    required: true
  artifact:
    description: The name of the artifact that keeps a failed run. It must be unique within the workflow.
    default: jepsen-lite-runs
runs:
  using: composite
  steps:
    - id: run
      shell: bash
      env:
        JEPSENLITE_ARGS: ${{ inputs.args }}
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

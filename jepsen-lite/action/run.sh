#!/usr/bin/env bash
# Builds jepsen-lite from this checkout, runs it with the arguments in JEPSENLITE_ARGS, and
# writes the step summary and the verdict. It repeats an unknown run up to JEPSENLITE_RETRIES times.
# It needs Go 1.21 or later, which downloads the right toolchain.
set -euo pipefail
verdict=error
trap 'echo "verdict=$verdict" >>"${GITHUB_OUTPUT:-/dev/null}"' EXIT
retries=${JEPSENLITE_RETRIES:-0}
if [[ $retries != [0-9] ]]; then
	printf 'jepsen-lite: the input retries is %q, but must be a whole number from 0 to 9\n' "${retries:0:40}" >&2
	exit 254
fi
work=$(mktemp -d "${RUNNER_TEMP:-/tmp}/jepsen-lite.XXXXXX")
GOTOOLCHAIN=auto go build -C "$(dirname "$0")/../.." -buildvcs=false -o "$work/jepsen-lite" ./cmd/jepsen-lite

# Split the input into words as a shell does, but expand and execute nothing.
space=$'^([[:space:]]|\\\\\n)+' plain=$'^[^[:space:]\'"\\]+' single="^'([^']*)'" double='^"(([^"\]|\\.)*)"' escaped='^\\(.)'
rest=$JEPSENLITE_ARGS args=()
while [ -n "$rest" ]; do
	if [[ $rest =~ $space ]]; then
		rest=${rest:${#BASH_REMATCH[0]}}
		continue
	fi
	word=
	until [[ -z $rest || $rest == [[:space:]]* ]]; do
		if [[ $rest =~ $plain ]]; then
			word+=${BASH_REMATCH[0]}
		elif [[ $rest =~ $single ]]; then
			word+=${BASH_REMATCH[1]}
		elif [[ $rest =~ $escaped ]]; then
			word+=${BASH_REMATCH[1]#$'\n'}
		elif [[ $rest =~ $double ]]; then
			part=${BASH_REMATCH[1]}
			while [[ $part == *\\* ]]; do
				word+=${part%%\\*}
				part=${part#*\\}
				case $part in
				[\"\\\$\`]*) word+=${part:0:1} ;;
				$'\n'*) ;;
				*) word+=\\${part:0:1} ;;
				esac
				part=${part:1}
			done
			word+=$part
		else
			echo "jepsen-lite: the input args has an unfinished quote or backslash at: ${rest:0:40}" >&2
			echo "Quotes work as in a shell: close each one, and write \\\" for a double quote within double quotes." >&2
			exit 254
		fi
		rest=${rest:${#BASH_REMATCH[0]}}
	done
	args+=("$word")
done
if [[ " ${args[*]} " != *" -- "* || " ${args[*]%=*} " =~ \ --out\ .*--\  ]]; then
	echo "jepsen-lite: the input args must end with '-- COMMAND', and must not have --out" >&2
	exit 254
fi

echo "dir=$work/runs" >>"${GITHUB_OUTPUT:-/dev/null}"
shopt -s nullglob
out=$work/runs
for ((attempt = 0; ; attempt++)); do
	code=0
	"$work/jepsen-lite" run --out "$out" --keep "${args[@]}" 2>&1 | tee "$work/log" || code=$?
	summaries=("$out"/summary.m[d] "$out"/seed-*/summary.md)
	case $code in
	0) verdict=valid ;;
	1) verdict=violation ;;
	2) verdict=unknown ;;
	*) verdict=error ;;
	esac
	[ ${#summaries[@]} -gt 0 ] || verdict=error # a Go program also exits with 2 if it crashes
	{
		for summary in "${summaries[@]}"; do cat "$summary"; done
		if [ $verdict = error ]; then
			printf '### jepsen-lite: the run failed with exit code %d\n\n' "$code"
			tail -n 25 "$work/log" | sed 's/^/    /'
		fi
	} >>"${GITHUB_STEP_SUMMARY:-/dev/null}"
	[[ $verdict == unknown && $attempt -lt $retries ]] || exit "$code"
	printf 'The verdict was unknown. Retry %d of %d:\n\n' $((attempt + 1)) "$retries" | tee -a "${GITHUB_STEP_SUMMARY:-/dev/null}"
	out=$work/runs/retry-$((attempt + 1))
done

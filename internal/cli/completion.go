package cli

import (
	"context"
	"slices"
	"strings"

	"example.com/tenure/internal/input"
)

var completionVerb = verb{
	name:    "completion",
	summary: "print a shell completion script",
	help: `
The script completes commands, flags and fixed values, and otherwise file names.

  source <(tenure completion bash)
  source <(tenure completion zsh)    # after compinit
  tenure completion fish | source
`,
	prepare: func(c *call) action {
		var shell string
		c.operand("bash|zsh|fish", func(text string) (err error) {
			shell, err = input.Choice("shell", text, "bash", "zsh", "fish")
			return err
		})
		return func(context.Context) error { return c.out.text(completionScripts[shell]) }
	},
}

// completeCommand is the hidden command that the scripts call with the words typed so far.
const completeCommand = "__complete"

var completionScripts = map[string]string{
	"bash": `_tenure() {
  COMPREPLY=($("$1" __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
}
complete -o default -F _tenure tenure
`,
	"zsh": `_tenure() {
  local -a found
  found=($("${words[1]}" __complete "${(@)words[2,CURRENT]}" 2>/dev/null))
  compadd -a found || _files
}
compdef _tenure tenure
`,
	"fish": `function __tenure_complete
  set -l words (commandline -opc)
  set -l current (commandline -ct)
  $words[1] __complete $words[2..] "$current" | string match -r '.+'; or __fish_complete_path "$current"
end
complete -c tenure -f -a '(__tenure_complete)'
`,
}

// complete returns the completions of the last word.
func complete(words []string) []string {
	if len(words) == 0 {
		return nil
	}
	before, current := words[:len(words)-1], words[len(words)-1]
	return slices.DeleteFunc(candidates(verbFirst(before), strings.HasPrefix(current, "-")), func(word string) bool {
		return !strings.HasPrefix(word, current)
	})
}

func candidates(before []string, wantFlag bool) (words []string) {
	if len(before) == 0 || before[0] == "help" || strings.HasPrefix(before[0], "-") {
		for _, v := range verbs() {
			words = append(words, v.name)
		}
		return append(words, "help")
	}
	v, ok := lookupVerb(before[0])
	if !ok || slices.Contains(before, "--") {
		return nil
	}
	declared, previous := declare(v), before[len(before)-1]
	for _, row := range declared.rows {
		if row.value != "" && (previous == dashed(row.name) || previous == dashed(row.short)) {
			return choices(row.value)
		}
		words = append(words, dashed(row.name))
	}
	if wantFlag {
		return words
	}
	position := 0
	for i := 1; i < len(before); i++ {
		if !strings.HasPrefix(before[i], "-") && !takesWord(before[i-1]) {
			position++
		}
	}
	if position < len(declared.operands) {
		return choices(declared.operands[position].name)
	}
	return nil
}

// choices returns the values of a placeholder such as table|json.
func choices(placeholder string) []string {
	if !strings.Contains(placeholder, "|") {
		return nil
	}
	return strings.Split(placeholder, "|")
}

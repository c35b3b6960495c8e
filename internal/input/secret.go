package input

import "regexp"

// secrets are patterns whose first group stays and whose remainder is a secret.
var secrets = []*regexp.Regexp{
	regexp.MustCompile(`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?(?:-----END [A-Z ]*-----|$)`),
	regexp.MustCompile(`()LS0tLS1CRUdJTi[\w+/=\s\\]*`), // PEM in base64, as in a Kubernetes Secret
	regexp.MustCompile(`(?i)((?:password|passwd|pwd|secret|secret_?(?:access_?)?key|token|signature|credential) ?=) ?(?:'(?:\\.|[^'\\])*'|\\?"[^"]*"|[^\s&;"]+)`),
	regexp.MustCompile(`(?i)(\bbearer )[\w.~+/=-]{16,}`),
}

// userinfo matches the password in scheme://user:password@host. People leave "@" and "/"
// in a password unescaped, so it extends to the last "@" of the word. A URL that was
// cleaned as a path has one slash.
var userinfo = regexp.MustCompile(`(\w://?[^\s:/@]*:)\S*@`)

// hop matches the forwarding secret in a member key, also in a link to that key.
var hop = regexp.MustCompile(`(hop(?:=|%3[dD]))[A-Z2-7]{16}`)

// HopMask is what [MaskHop] leaves. It has the secret's length, so columns stay aligned.
const HopMask = "****************"

// MaskHop masks the forwarding secrets in text and changes nothing else.
func MaskHop(text string) string { return hop.ReplaceAllString(text, "${1}"+HopMask) }

// Redact masks private keys, passwords, tokens and the forwarding secret of replicas in
// text that is about to be shown. It recognizes them by their context, so a caller must
// still keep a bare secret out of its messages.
func Redact(text string) string {
	for _, secret := range secrets {
		text = secret.ReplaceAllString(text, "${1}***")
	}
	return userinfo.ReplaceAllString(MaskHop(text), "${1}***@")
}

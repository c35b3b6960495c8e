package cli

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"

	"example.com/tenure"
	"example.com/tenure/internal/input"
)

// tenantLine matches a name, which may be quoted, and an optional bookmark.
var tenantLine = regexp.MustCompile(`^(.+?)(?:[ \t\x{a0}]+(\d+-\d+))?$`)

// A tenantList is the file of --tenants.
type tenantList struct {
	bookmarks map[string]string // of each tenant; empty unless the file undoes a restore
	lines     map[string]int
}

func (d *dataCall) readTenants(path string) (tenantList, error) {
	list := tenantList{make(map[string]string), make(map[string]int)}
	data, err := d.readAll(path)
	if err != nil {
		return list, err
	}
	for i, line := range input.Lines(decodeText(data)) {
		if err := d.addTenant(list, strings.TrimSpace(line), i+1); err != nil {
			return list, fmt.Errorf("line %d: %v", i+1, err)
		}
	}
	if len(list.bookmarks) == 0 {
		return list, errors.New("the file lists no tenant")
	}
	return list, nil
}

// readAll does not use [input.Open], which refuses UTF-16.
func (d *dataCall) readAll(path string) ([]byte, error) {
	if path == "-" && d.stdin != nil {
		return input.ReadAll("standard input", d.stdin)
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return input.ReadAll(path, file)
}

func (d *dataCall) addTenant(list tenantList, line string, number int) error {
	name, bookmark, err := parseTenantLine(line)
	editing := len(d.command) > 0
	switch earlier, seen := list.bookmarks[name]; {
	case err != nil || name == "":
		return err
	case bookmark != "" && editing:
		return fmt.Errorf("%s has a bookmark; remove it, or quote a name that ends like one: %q", nameCell(name), line)
	case bookmark == "" && !d.given("at") && !editing:
		return fmt.Errorf("%s has no bookmark, and --at TIME is missing", nameCell(name))
	case bookmark != "" && d.given("at"):
		return fmt.Errorf("%s has a bookmark; remove it, omit --at, or quote a name that ends like one: %q", nameCell(name), line)
	case seen && earlier != bookmark:
		return fmt.Errorf("%s has two bookmarks, %s and %s; keep one", nameCell(name), earlier, bookmark)
	}
	list.bookmarks[name], list.lines[name] = bookmark, number
	return nil
}

var errNoSuchTenant = errors.New("no such tenant")

// noSuchTenant returns the error for a name that the store lacks.
func (list tenantList) noSuchTenant(name string) error {
	line, listed := list.lines[name]
	switch {
	case !listed:
		return fmt.Errorf("%w: %s", errNoSuchTenant, nameCell(name))
	case list.bookmarks[name] != "":
		return fmt.Errorf("%w, on line %d of --tenants; if it was deleted, see 'tenure data undelete'", errNoSuchTenant, line)
	}
	return fmt.Errorf("%w, on line %d of --tenants; the file must have one name per line, and no header or comment", errNoSuchTenant, line)
}

// parseTenantLine returns no name for an empty line, or for output that needs no undoing.
func parseTenantLine(line string) (name, bookmark string, err error) {
	if strings.HasPrefix(line, `{"`) { // from -o json; a name with a quotation mark is quoted
		var r tenantResult
		err = json.Unmarshal([]byte(line), &r)
		if r.Undo == "" {
			return "", "", err
		}
		return r.Key, r.Undo, err
	}
	m := tenantLine.FindStringSubmatch(line)
	if m == nil || strings.HasPrefix(line, "tenure data: ") { // from standard error
		return "", "", nil
	}
	if name = m[1]; name[0] == '"' {
		if name, err = strconv.Unquote(name); err != nil {
			return "", "", fmt.Errorf("%.80s is not a valid quoted name", m[1])
		}
	}
	return name, m[2], tenure.ValidateKey(name)
}

// decodeText also accepts UTF-16 with a byte order mark, which Windows PowerShell writes.
func decodeText(data []byte) string {
	for mark, order := range map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian} {
		if rest, ok := bytes.CutPrefix(data, []byte(mark)); ok {
			units := make([]uint16, len(rest)/2)
			_, _ = binary.Decode(rest, order, units) // cannot fail for this length
			return string(utf16.Decode(units))
		}
	}
	return string(input.TrimBOM(data))
}

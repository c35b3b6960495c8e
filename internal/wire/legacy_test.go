package wire

import (
	"bufio"
	"errors"
	"strings"
	"testing"
)

// .ci/checks/upgrade verifies that the old release displays these responses.
func TestLegacyPeersGetAdvice(t *testing.T) {
	request := func(size int) string {
		return string(appendFrame(nil, frame{kind: kindRequest, stream: 1, payload: make([]byte, size)}))
	}
	for _, c := range []struct {
		sent, advice string
		times        int
	}{
		{Magic + "\x00\x0a\x02\x01\x04\x01\x09\x02n2\x0e\x01", "stop all nodes", 1},
		{Magic + "\x00\x06\x02\x01\x04\x02\x0e\x01" + request(1<<20) + request(10), "rebuild Go clients", 2},
	} {
		var response strings.Builder
		conn := bufio.NewReadWriter(bufio.NewReader(strings.NewReader(c.sent)), bufio.NewWriter(&response))
		_, err := ReadHello(conn)
		if !errors.Is(err, ErrLegacyHello) {
			t.Fatalf("ReadHello = %v", err)
		}
		_ = RefuseLegacy(conn, err, "n1")
		conn.Flush()
		if strings.Count(response.String(), c.advice) != c.times {
			t.Errorf("response %q, want %q %d times", &response, c.advice, c.times)
		}
	}
}

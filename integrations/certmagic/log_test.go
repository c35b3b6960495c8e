package certmagic_test

import (
	"strings"
	"testing"

	"github.com/caddyserver/certmagic"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	tenurecertmagic "example.com/tenure/integrations/certmagic"
)

type passwordStorage struct {
	certmagic.Storage
	Password string
}

type redactingStorage struct{ passwordStorage }

func (redactingStorage) String() string { return "REDACTED" }

func TestLogOmitsPassword(t *testing.T) {
	plain := passwordStorage{Password: "secret"}
	for want, inner := range map[string]certmagic.Storage{"passwordStorage": plain, "REDACTED": redactingStorage{plain}} {
		var log strings.Builder
		logger := zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), zapcore.AddSync(&log), zap.InfoLevel))
		logger.Info("cleaning", zap.Any("storage", tenurecertmagic.New(inner, nil))) // as certmagic.CleanStorage does
		if got := log.String(); strings.Contains(got, "secret") || !strings.Contains(got, want) {
			t.Errorf("logged %s, want %s and no password", got, want)
		}
	}
}

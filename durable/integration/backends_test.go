// Package integration tests package durable on real files and servers. It is a separate
// module to keep their clients out of the main one. Run it with .ci/checks/durable.
package integration

import (
	"context"
	"crypto/rand"
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	_ "github.com/jackc/pgx/v5/stdlib"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/s3store"
	_ "example.com/tenure/jepsen-lite" // for the example's chaos test, which is built in this module
)

const bucket = "durable"

var must = scenario.Must

func setting(t testing.TB, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Skipf("%s is not set; run .ci/checks/durable", name)
	}
	return value
}

func connect(t testing.TB, url string) *sql.DB {
	db, err := sql.Open("pgx", url)
	must(t, err)
	db.SetMaxIdleConns(64)
	t.Cleanup(func() { db.Close() })
	return db
}

// newSchema connects to an empty schema. parameters are appended to the URL.
func newSchema(t testing.TB, parameters string) *sql.DB {
	schema := "s" + strings.ToLower(rand.Text())
	db := connect(t, setting(t, "DURABLE_POSTGRES")+"&search_path="+schema+parameters)
	exec(t, db, "CREATE SCHEMA "+schema)
	return db
}

func exec(t testing.TB, db *sql.DB, statement string, args ...any) (rows int64) {
	t.Helper()
	result, err := db.ExecContext(t.Context(), statement, args...)
	must(t, err)
	rows, err = result.RowsAffected()
	must(t, err)
	return rows
}

var s3Credentials = aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
	return aws.Credentials{AccessKeyID: "test-access", SecretAccessKey: "test-secret"}, nil
})

// s3Client has a fixed endpoint and static credentials, so it contacts nothing else.
func s3Client(t testing.TB, options ...func(*s3.Options)) *s3.Client {
	return s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: aws.String(setting(t, "DURABLE_S3")), UsePathStyle: true,
		Credentials: s3Credentials,
	}, options...)
}

var backends = []struct {
	name string
	open func(testing.TB) durable.Backend
}{
	{"files", func(t testing.TB) durable.Backend {
		return durable.Dir(filepath.Join(setting(t, "DURABLE_DIR"), rand.Text()))
	}},
	{"postgres", func(t testing.TB) durable.Backend { return durable.Postgres(newSchema(t, "")) }},
	{"s3", func(t testing.TB) durable.Backend { return s3store.New(s3Client(t), bucket, "a b+c/"+rand.Text()) }},
}

func TestBackends(t *testing.T) {
	for _, backend := range backends {
		t.Run(backend.name, func(t *testing.T) {
			t.Parallel()
			durabletest.Run(t, backend.open(t))
		})
	}
}

func BenchmarkBackends(b *testing.B) {
	for _, backend := range backends {
		b.Run(backend.name, func(b *testing.B) { durabletest.Benchmark(b, backend.open(b)) })
	}
}

// BenchmarkAppendToOneFile is the cheapest durable write on files: one sync instead of
// the two that a new file needs.
func BenchmarkAppendToOneFile(b *testing.B) {
	f, err := os.Create(filepath.Join(b.TempDir(), "log"))
	must(b, err)
	defer f.Close()
	record := make([]byte, 128)
	for b.Loop() {
		_, err := f.Write(record)
		must(b, err)
		must(b, f.Sync())
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "writes/s")
}

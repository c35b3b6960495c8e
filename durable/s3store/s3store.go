// Package s3store is a durable.Backend on Amazon S3 and compatible servers. It is a
// separate module, so that only its users depend on the AWS SDK.
package s3store

import (
	"bytes"
	"context"
	"crypto/fips140"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"golang.org/x/sync/errgroup"

	"example.com/tenure/durable"
)

const (
	headName          = "head"
	concurrentDeletes = 32
)

var (
	errNoETag            = errors.New("s3store: the response has no ETag, which conditional writes need")
	errIncompleteListing = errors.New("s3store: list objects: the response is not a listing or lacks its continuation token; retry, and check that the server supports ListObjectsV2")
)

// New returns a backend that stores objects as PREFIX/ID/NAME in an existing bucket.
// The prefix may be empty.
//
// The server must enforce If-Match and If-None-Match on PutObject and be strongly
// consistent: call [durable.Probe] at startup. The client needs s3:GetObject,
// s3:PutObject, s3:DeleteObject and s3:ListBucket. Its automatic retries are safe.
func New(client *s3.Client, bucket, prefix string) durable.Backend {
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	return &backend{client, bucket, prefix, needsCRC(client, bucket)}
}

type backend struct {
	client         *s3.Client
	bucket, prefix string
	crc            bool // uploads have a CRC32 instead of an MD5
}

// needsCRC reports whether MD5, which every compatible server accepts, is ruled out. FIPS mode may
// forbid it, directory buckets refuse it, and R2 refuses it beside the client's own checksum.
func needsCRC(client *s3.Client, bucket string) bool {
	directory := strings.HasSuffix(bucket, "--x-s3") || strings.HasSuffix(bucket, "--xa-s3")
	calculates := client.Options().RequestChecksumCalculation == aws.RequestChecksumCalculationWhenSupported
	return fips140.Enabled() || directory || calculates
}

func (b *backend) key(id, name string) *string { return aws.String(b.prefix + id + "/" + name) }

func (b *backend) Head(ctx context.Context, id string) ([]byte, string, error) {
	data, etag, err := b.get(ctx, id, headName)
	if err == nil && etag == "" {
		err = errNoETag
	}
	return data, etag, err
}

func (b *backend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	input := b.putInput(id, headName, data)
	if old == "" {
		input.IfNoneMatch = aws.String("*")
	} else {
		input.IfMatch = &old
	}
	output, err := b.client.PutObject(ctx, input)
	switch {
	case isConflict(err), isNoSuchKey(err): // If-Match on an absent object gives 404
		return "", fmt.Errorf("%w: %w", durable.ErrConflict, err)
	case err != nil:
		return "", err
	case aws.ToString(output.ETag) == "":
		return "", errNoETag
	}
	return *output.ETag, nil
}

func (b *backend) Put(ctx context.Context, id, name string, data []byte) error {
	_, err := b.client.PutObject(ctx, b.putInput(id, name, data))
	return err
}

// putInput adds the checksum that a bucket with Object Lock requires.
func (b *backend) putInput(id, name string, data []byte) *s3.PutObjectInput {
	input := &s3.PutObjectInput{Bucket: &b.bucket, Key: b.key(id, name), Body: bytes.NewReader(data)}
	if b.crc {
		input.ChecksumAlgorithm = types.ChecksumAlgorithmCrc32
	} else {
		sum := md5.Sum(data)
		input.ContentMD5 = aws.String(base64.StdEncoding.EncodeToString(sum[:]))
	}
	return input
}

func (b *backend) Get(ctx context.Context, id, name string) ([]byte, error) {
	data, _, err := b.get(ctx, id, name)
	return data, err
}

func (b *backend) get(ctx context.Context, id, name string) (data []byte, etag string, err error) {
	output, err := b.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.bucket, Key: b.key(id, name)}, noChecksumWarning)
	if isNoSuchKey(err) {
		return nil, "", durable.ErrAbsent
	}
	if err != nil {
		return nil, "", err
	}
	defer output.Body.Close()
	data, err = io.ReadAll(io.LimitReader(output.Body, durable.MaxObjectBytes+1)) // a longer object fails its checksum
	return data, aws.ToString(output.ETag), err
}

// noChecksumWarning keeps the SDK from logging every read that has no S3 checksum.
// Package durable verifies its own.
func noChecksumWarning(o *s3.Options) { o.DisableLogOutputChecksumValidationSkipped = true }

// Delete avoids DeleteObjects, whose mandatory checksum not every server accepts.
func (b *backend) Delete(ctx context.Context, id string, names []string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(concurrentDeletes)
	for _, name := range names {
		group.Go(func() error {
			_, err := b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.bucket, Key: b.key(id, name)})
			if isNoSuchKey(err) {
				return nil
			}
			return err
		})
	}
	return group.Wait()
}

func (b *backend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return b.children(ctx, *b.key(id, ""), aws.String("/"))
}

func (b *backend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return b.children(ctx, b.prefix, aws.String("/"))
}

// Scan implements [durable.Scanner].
func (b *backend) Scan(ctx context.Context) iter.Seq2[string, error] {
	return b.children(ctx, b.prefix, nil)
}

// Size returns the total size of an ID's objects.
func (b *backend) Size(ctx context.Context, id string) (total int64, err error) {
	input := &s3.ListObjectsV2Input{Bucket: &b.bucket, Prefix: b.key(id, "")}
	for pages := s3.NewListObjectsV2Paginator(b.client, input); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return 0, err
		}
		for _, object := range page.Contents {
			if aws.ToString(object.Key) != *b.key(id, headName) {
				total += aws.ToInt64(object.Size)
			}
		}
	}
	return total, nil
}

// children yields the names under a prefix, up to the delimiter if any, except "head".
func (b *backend) children(ctx context.Context, prefix string, delimiter *string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		emit := func(key *string) bool {
			name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(key), prefix), "/")
			return name == "" || name == headName || yield(name, nil)
		}
		input := &s3.ListObjectsV2Input{Bucket: &b.bucket, Prefix: &prefix, Delimiter: delimiter}
		for pages := s3.NewListObjectsV2Paginator(b.client, input); pages.HasMorePages(); {
			page, err := pages.NextPage(ctx)
			if err == nil && isIncomplete(page) {
				err = errIncompleteListing
			}
			if err != nil {
				yield("", err)
				return
			}
			for _, object := range page.Contents {
				if !emit(object.Key) {
					return
				}
			}
			for _, common := range page.CommonPrefixes {
				if !emit(common.Prefix) {
					return
				}
			}
		}
	}
}

// isIncomplete matches the malformed pages that the SDK treats as the end of a listing.
// Erase would then report success and leave objects behind.
func isIncomplete(page *s3.ListObjectsV2Output) bool {
	if page.IsTruncated == nil {
		return page.Name == nil
	}
	return *page.IsTruncated && aws.ToString(page.NextContinuationToken) == ""
}

// isNoSuchKey checks the error code, because a missing bucket or a proxy also gives 404.
func isNoSuchKey(err error) bool {
	var api smithy.APIError
	return errors.As(err, &api) && api.ErrorCode() == "NoSuchKey"
}

// isConflict matches a failed condition (412) and a concurrent write (409). Package
// durable rereads the head after either.
func isConflict(err error) bool {
	var response *smithyhttp.ResponseError
	return errors.As(err, &response) &&
		(response.HTTPStatusCode() == http.StatusPreconditionFailed || response.HTTPStatusCode() == http.StatusConflict)
}

package main

import (
	"context"
	"errors"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"example.com/tenure/durable"
	"example.com/tenure/durable/s3store"
)

// openBackend takes a bucket name. This file replaces durable/internal/chaos/backend_test.go.
func openBackend(bucket string) (durable.Backend, error) {
	endpoint := os.Getenv("S3_ENDPOINT")
	if endpoint == "" {
		return nil, errors.New("set S3_ENDPOINT, S3_ACCESS_KEY and S3_SECRET_KEY")
	}
	client := s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: &endpoint, UsePathStyle: true,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: os.Getenv("S3_ACCESS_KEY"), SecretAccessKey: os.Getenv("S3_SECRET_KEY")}, nil
		}),
	})
	return s3store.New(client, bucket, "notes"), nil
}

// This file connects an app to OpenTelemetry. Copy it beside main.go.
package main

import (
	"context"
	"database/sql"
	"net/http"
	"time"

	"example.com/tenure/app"
	"example.com/tenure/fleet"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
)

var tracing = fleet.Propagator{
	Inject: func(ctx context.Context, h http.Header) {
		otel.GetTextMapPropagator().Inject(ctx, propagation.HeaderCarrier(h))
	},
	Extract: func(ctx context.Context, h http.Header) context.Context {
		return otel.GetTextMapPropagator().Extract(ctx, propagation.HeaderCarrier(h))
	},
}

type letter struct {
	To    string
	Trace http.Header
}

func scheduleLetter(ctx context.Context, tx *sql.Tx, mail *app.Job[letter], to string) error {
	l := letter{To: to, Trace: http.Header{}}
	tracing.Inject(ctx, l.Trace)
	return mail.Schedule(tx, to, time.Now(), l)
}

func sendLetter(ctx context.Context, t *app.Tenant, l letter) error {
	_, span := otel.Tracer("notes").Start(tracing.Extract(ctx, l.Trace), "send a letter")
	defer span.End()
	return nil // send it here
}

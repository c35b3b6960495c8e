package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"unicode/utf8"

	"example.com/tenure/durable"
)

const (
	maxIDBytes   = 128
	maxNoteBytes = 64 << 10
	epochHeader  = "Notes-Epoch"
)

// A notebook is one tenant's state. It needs no lock, because only the log's callbacks
// and Log.Read touch the notes.
type notebook struct {
	log   *durable.Log
	epoch uint64            // of this tenure; reported so that a chaos test can detect a stale owner
	notes map[string]string // text by ID
}

// Records and snapshots are both JSON objects that are merged into the notes.

func (n *notebook) apply(_ uint64, record []byte) error { return json.Unmarshal(record, &n.notes) }
func (n *notebook) restore(r io.Reader) error           { return json.NewDecoder(r).Decode(&n.notes) }

func (n *notebook) snapshot() (io.Reader, error) {
	data, err := json.Marshal(n.notes)
	return bytes.NewReader(data), err
}

// putNote stores the request body as a note. The client chooses the ID, so a retry
// creates no second note.
func putNote(w http.ResponseWriter, r *http.Request, n *notebook) error {
	text, err := io.ReadAll(io.LimitReader(r.Body, maxNoteBytes+1))
	if err != nil {
		return err
	}
	id := r.PathValue("id")
	if len(id) > maxIDBytes || len(text) > maxNoteBytes || !utf8.ValidString(id) || !utf8.Valid(text) {
		http.Error(w, fmt.Sprintf("the ID and the note must be UTF-8, of at most %d and %d bytes", maxIDBytes, maxNoteBytes), http.StatusBadRequest)
		return nil
	}
	record, err := json.Marshal(map[string]string{id: string(text)})
	if err != nil {
		return err
	}
	w.Header().Set(epochHeader, fmt.Sprint(n.epoch))
	_, err = n.log.Append(r.Context(), record)
	return err
}

func listNotes(w http.ResponseWriter, r *http.Request, n *notebook) error {
	var notes map[string]string
	if err := n.log.Read(r.Context(), func(uint64) error { notes = maps.Clone(n.notes); return nil }); err != nil {
		return err
	}
	w.Header().Set(epochHeader, fmt.Sprint(n.epoch))
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(notes)
}

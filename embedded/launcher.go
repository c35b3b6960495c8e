package embedded

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// A Launcher opens replicas whose nodes run in child processes, from settings of type S.
// [MainWith] returns one. It is safe for concurrent use.
type Launcher[S any] struct {
	config func(S) (Config, error)
	site   callSite
}

// MainWith is like [Main], for a program that learns its settings later, such as a cobra
// command or a test. Call it once, first in main or TestMain, or right after
// [example.com/tenure/lastwill.Main]. In the child it runs the node and never returns.
//
// Each [Launcher.Open] calls config once in this process and once in a new child, which
// receives the settings as JSON through a pipe. config may also read the environment and
// files, but no variable that the program sets after MainWith.
func MainWith[S any](config func(settings S) (Config, error)) *Launcher[S] {
	serveIfChild(func(encoded []byte) (Config, error) {
		var settings S
		if err := json.Unmarshal(encoded, &settings); err != nil {
			return Config{}, fmt.Errorf("decode the node's settings: %w; call embedded.Main or MainWith only once", err)
		}
		return config(settings)
	})
	return &Launcher[S]{config: config, site: callSite{inTest: inTest()}}
}

// Open is like [Child.Open]. The error is a [*tenure.InvalidError] if JSON does not preserve
// the settings, as with an unexported field, or if the child's Config differs from this process's.
func (l *Launcher[S]) Open(ctx context.Context, settings S) (*Replica, error) {
	encoded, err := encodeSettings(settings)
	if err != nil {
		return nil, err
	}
	c := newChild(l.site, func() (Config, error) { return l.config(settings) })
	c.command.request = request{Settings: encoded, Fields: plainFields(c.cfg)}
	return c.Open(ctx)
}

// encodeSettings keeps the values out of its errors, because they may be secret.
func encodeSettings[S any](settings S) ([]byte, error) {
	var decoded S
	encoded, err := json.Marshal(settings)
	if err == nil {
		err = json.Unmarshal(encoded, &decoded)
	}
	lost := "settings"
	if err == nil {
		lost = difference("settings", reflect.ValueOf(&settings).Elem(), reflect.ValueOf(&decoded).Elem())
	}
	if lost != "" {
		return nil, &tenure.InvalidError{Field: lost, Value: fmt.Sprintf("in a %T", settings),
			Bound: "a value that encoding/json preserves, such as an exported string, number or slice"}
	}
	return encoded, nil
}

// difference returns the name of the first field that decoding has changed, or "". An empty
// slice or map counts as nil.
func difference(name string, sent, decoded reflect.Value) string {
	switch kind := sent.Kind(); {
	case !sent.CanInterface():
		if sent.IsZero() {
			return ""
		}
	case reflect.DeepEqual(sent.Interface(), decoded.Interface()):
		return ""
	case (kind == reflect.Slice || kind == reflect.Map) && sent.Len() == 0:
		return ""
	case kind == reflect.Struct:
		var first string
		for i := range sent.NumField() {
			first = cmp.Or(first, difference(name+"."+sent.Type().Field(i).Name, sent.Field(i), decoded.Field(i)))
		}
		return first
	}
	return name
}

// plainFields describes the fields of cfg that the node uses, in a form that two processes
// can compare. Of a pointer, an interface or a function, it reports only whether it is set.
func plainFields(cfg Config) []string {
	cfg.Holder = holder.Config{TTL: cfg.Holder.TTL}
	fields := appendFields(nil, "Config", reflect.ValueOf(cfg))
	return appendFields(fields, "Config.Voters", reflect.ValueOf(*cmp.Or(cfg.Voters, new(Voters))))
}

func appendFields(fields []string, name string, v reflect.Value) []string {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			fields = appendFields(fields, name+"."+v.Type().Field(i).Name, v.Field(i))
		}
		return fields
	case reflect.Pointer, reflect.Interface, reflect.Func:
		if v.IsNil() {
			return append(fields, name+"=nil")
		}
		return append(fields, name+"=set")
	}
	return append(fields, fmt.Sprintf("%s=%q", name, fmt.Sprint(v)))
}

// check returns an error if cfg, which is the child's, differs from the parent's.
func (r request) check(cfg Config) error {
	own := plainFields(cfg)
	for i, field := range r.Fields {
		if own[i] != field {
			return &tenure.InvalidError{Field: "config", Value: own[i] + " in the node's process",
				Bound: field + " as in the program; pass the value in the settings"}
		}
	}
	return nil
}

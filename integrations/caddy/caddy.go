// Package caddy is a storage module of Caddy that locks in a Tenure cluster and
// stores elsewhere.
package caddy

import (
	"encoding/json"
	"errors"
	"os"
	"sync/atomic"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/caddy/v2/caddyconfig"
	"github.com/caddyserver/caddy/v2/caddyconfig/caddyfile"
	"github.com/caddyserver/certmagic"

	"example.com/tenure/client"
	"example.com/tenure/holder"
	tenurecertmagic "example.com/tenure/integrations/certmagic"
	"example.com/tenure/slogadapter"
)

func init() { caddy.RegisterModule(Storage{}) }

// A Storage is the module caddy.storage.tenure.
type Storage struct {
	// Addrs are the HOST:PORT of nodes. One that answers is enough.
	Addrs []string `json:"addrs"`
	// StorageRaw is the storage module that keeps the data.
	StorageRaw json.RawMessage `json:"storage" caddy:"namespace=caddy.storage inline_key=module"`
	// TLS is required if the nodes use TLS.
	TLS *TLS `json:"tls,omitempty"`

	storage *lockingStorage
	loaded  bool // from a successful Provision until Cleanup
}

// loadedModules counts the values of Storage that are loaded.
var loadedModules atomic.Int64

var (
	_ caddy.Provisioner      = (*Storage)(nil)
	_ caddy.CleanerUpper     = (*Storage)(nil)
	_ caddy.StorageConverter = (*Storage)(nil)
	_ caddyfile.Unmarshaler  = (*Storage)(nil)
)

// CaddyModule implements caddy.Module.
func (Storage) CaddyModule() caddy.ModuleInfo {
	return caddy.ModuleInfo{ID: "caddy.storage.tenure", New: func() caddy.Module { return new(Storage) }}
}

// Provision opens the inner storage and the way to the cluster.
func (s *Storage) Provision(ctx caddy.Context) error {
	if s.StorageRaw == nil {
		return errors.New("tenure: an inner storage module is required")
	}
	module, err := ctx.LoadModule(s, "StorageRaw")
	if err != nil {
		return err
	}
	inner, err := module.(caddy.StorageConverter).CertMagicStorage()
	if err != nil {
		return err
	}
	config := client.Config{Addrs: s.Addrs}
	if s.TLS != nil {
		if config.TLS, err = s.TLS.load(ctx); err != nil {
			return err
		}
	}
	host, err := os.Hostname()
	if err != nil {
		host = "caddy"
	}
	s.storage = &lockingStorage{
		Storage: tenurecertmagic.New(inner, nil),
		client:  config,
		holder:  holder.Config{Replica: host, Logger: slogadapter.New(ctx.Slogger())},
	}
	if _, err := s.storage.use(); err != nil {
		return err
	}
	s.loaded = true
	loadedModules.Add(1)
	return nil
}

// CertMagicStorage implements caddy.StorageConverter.
func (s *Storage) CertMagicStorage() (certmagic.Storage, error) { return s.storage, nil }

// Cleanup releases the remaining locks if Caddy is stopping. After a reload, each lock stays
// held until it is unlocked.
func (s *Storage) Cleanup() error {
	if !s.loaded {
		return nil
	}
	s.loaded = false
	s.storage.endUse()
	others := loadedModules.Add(-1)
	if others > 0 {
		return nil
	}
	return releaseIfStopped()
}

// UnmarshalCaddyfile reads
//
//	storage tenure HOST:PORT... {
//		storage MODULE ...
//		tls CERT_FILE KEY_FILE CA_FILE [NODE_NAME]
//	}
func (s *Storage) UnmarshalCaddyfile(d *caddyfile.Dispenser) error {
	d.Next() // the module's name
	s.Addrs = d.RemainingArgs()
	for d.NextBlock(0) {
		if d.Val() == "tls" {
			if s.TLS != nil {
				return d.Err("tls is given twice")
			}
			s.TLS = new(TLS)
			if err := s.TLS.parse(d); err != nil {
				return err
			}
			continue
		}
		if d.Val() != "storage" || !d.NextArg() || s.StorageRaw != nil {
			return d.Err("expected one 'storage MODULE' and an optional 'tls'")
		}
		name := d.Val()
		inner, err := caddyfile.UnmarshalModule(d, "caddy.storage."+name)
		if err != nil {
			return err
		}
		s.StorageRaw = caddyconfig.JSONModuleObject(inner, "module", name, nil)
	}
	if len(s.Addrs) == 0 || s.StorageRaw == nil {
		return d.Err("expected node addresses and an inner storage module")
	}
	return nil
}

package service

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var flagName = regexp.MustCompile(`--([a-z]+(?:-[a-z]+)*)`)

// fieldOfFlag has the field of [Options] for each flag that an error can name.
var fieldOfFlag = map[string]string{
	"id": "ID", "http": "HTTP", "advertise": "Advertise", "admin": "Admin", "ttl": "TTL",
	"peers": "Peers", "seeds": "Seeds", "voters": "Voters", "failure-domain": "Domain", "cluster": "Cluster",
	"auto-recover": "AutoRecover", "bootstrap": "Bootstrap", "node-advertise": "NodeAdvertise", "node-listen": "NodeListen",
	"data": "Data", "store": "Store", "https-cert": "HTTPSCert", "https-key": "HTTPSKey",
	"tls-cert": "TLSCert", "tls-key": "TLSKey", "tls-ca": "TLSCA", "tls-migrate": "TLS.Migrate", "allow": "TLS.Allow", insecureFlag: "Insecure",
	"max-running": "MaxRunning", "max-opening": "MaxOpening", "max-closing": "MaxClosing",
	"shutdown-delay": "ShutdownDelay", "shutdown-timeout": "ShutdownTimeout", "grace": "Grace", "socket-idle": "SocketIdle",
}

// nameFields explains the flags in an error, for a program that has not declared them.
func (o *Options) nameFields(err error) error {
	if err == nil || o.variables != nil {
		return err
	}
	var fields []string
	for _, match := range flagName.FindAllStringSubmatch(err.Error(), -1) {
		field, known := fieldOfFlag[match[1]]
		if text := match[0] + " is Options." + field; known && !slices.Contains(fields, text) {
			fields = append(fields, text)
		}
	}
	if fields == nil {
		return err
	}
	return fmt.Errorf("%w (%s)", err, strings.Join(fields, ", "))
}

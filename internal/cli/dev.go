package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/node"
)

var devVerb = verb{
	name:    "dev",
	summary: "run a local development cluster in one process",
	help: `
The nodes n1, n2, ... listen on consecutive ports. When they are ready, the
command prints commands to try or, with -o json, their addresses. SIGINT (Ctrl-C)
or SIGTERM stops all of them.

Data is temporary unless --data is set. A restart with the same directory keeps
the nodes, ports and leases, and each held lease gets a full TTL again.

  tenure dev
  tenure dev --nodes 5 --data ./cluster
`,
	prepare: prepareDev,
}

// mostDevNodes bounds --nodes: more in one process show nothing more.
const mostDevNodes = 9

func prepareDev(c *call) action {
	nodes := c.count("nodes", "number of nodes (default 3)", 3, 1, mostDevNodes)
	listen := c.text(flagRow{name: "listen", value: "HOST:PORT",
		usage: "loopback address of the first node; port 0 picks free ports (default " + defaultAddr + ")"}, checkDevListen)
	data := c.text(flagRow{name: "data", value: "DIR", usage: "data directory (default temporary)"}, func(dir string) error {
		if dir == "" {
			return invalid("data", `""`, "a directory")
		}
		return nil
	})
	secure := c.toggle("tls", "use TLS, with certificates created in the data directory")
	verbose := c.toggle("verbose", "log at debug level")
	return func(ctx context.Context) error {
		if *listen == "" {
			*listen = defaultAddr
		}
		asked := devPlan{Nodes: *nodes, Listen: input.TrimAddr(*listen)}
		home, err := openDevHome(*data, asked, c.given)
		if err != nil {
			return c.devRefused(err)
		}
		if *secure {
			if err := home.secure(); err != nil {
				return errors.Join(err, home.close())
			}
		}
		return errors.Join(c.dev(ctx, home, quiet{c.logger(hclog.Warn, *verbose), *verbose}), home.close())
	}
}

// devRefused names the flag in an error about a value.
func (c *call) devRefused(err error) error {
	var invalid *tenure.InvalidError
	if errors.As(err, &invalid) && (invalid.Field == "nodes" || invalid.Field == "listen") {
		return c.refuse(dashed(invalid.Field), err)
	}
	return err
}

func checkDevListen(addr string) error {
	addr = input.TrimAddr(addr)
	if err := checkLoopback(addr, "a loopback address: dev is for this machine"); err != nil {
		return err
	}
	_, text, _ := net.SplitHostPort(addr)
	if port, err := strconv.ParseUint(text, 10, 16); err != nil || port > 65535-mostDevNodes {
		return invalid("listen", strconv.Quote(addr), fmt.Sprintf("HOST:PORT with a port from 0 to %d", 65535-mostDevNodes))
	}
	return nil
}

// quiet is a logger that says little while a cluster comes up and goes down:
// nodes that can't reach one another are no news then.
type quiet struct {
	hclog.Logger
	verbose bool
}

func (q quiet) level(level hclog.Level) {
	if !q.verbose {
		q.SetLevel(level)
	}
}

// dev runs the cluster until a signal comes or no node is left.
func (c *call) dev(ctx context.Context, home *devHome, log quiet) error {
	ctx, stop := untilSignal(ctx)
	defer stop()
	log.level(hclog.Error)
	cluster, err := openDevCluster(ctx, home, log)
	if err != nil {
		return err
	}
	err = c.serveDev(ctx, home, cluster, log)
	log.level(hclog.Off)
	return errors.Join(err, cluster.close())
}

func (c *call) serveDev(ctx context.Context, home *devHome, cluster *devCluster, log quiet) error {
	if err := cluster.waitReady(ctx, c.out.note); err != nil {
		if ctx.Err() != nil {
			return nil // the user changed their mind
		}
		return err
	}
	log.level(hclog.Warn)
	if err := c.greet(home); err != nil {
		return err
	}
	return cluster.watch(ctx, c.out.note)
}

// A greeting is what -o json says when the cluster is ready.
type greeting struct {
	Addrs []string `json:"addrs"`
	Data  string   `json:"data"`
	Keeps bool     `json:"keeps"` // the data stays when the process ends
}

// greet says that the cluster is ready and what to try.
func (c *call) greet(home *devHome) error {
	if c.out.json() {
		return c.out.object(greeting{Addrs: home.plan.Addrs, Data: home.dir, Keeps: !home.temporary})
	}
	var text strings.Builder
	fate := "is then removed"
	if !home.temporary {
		fate = "stays in " + home.dir
	}
	fmt.Fprintf(&text, "%d nodes are ready at %s. Ctrl-C stops them; their data %s.\nTry, in another terminal:\n\n",
		home.plan.Nodes, strings.Join(home.plan.Addrs, ", "), fate)
	first := home.plan.Addrs[0]
	if first != defaultAddr {
		fmt.Fprintf(&text, "  export %s=%s\n", addrVariable, strings.Join(home.plan.Addrs, ","))
	}
	curl := "curl -s http://" + first
	if home.tls != nil {
		dir, _, client := home.devCertificates()
		fmt.Fprintf(&text, "  export TENURE_TLS_CERT=%[1]s.crt TENURE_TLS_KEY=%[1]s.key TENURE_TLS_CA=%[2]s/ca.crt\n", input.ShellQuote(client), input.ShellQuote(dir))
		_, port, _ := net.SplitHostPort(first)
		curl = fmt.Sprintf(`curl -s --cert "$TENURE_TLS_CERT" --key "$TENURE_TLS_KEY" --cacert "$TENURE_TLS_CA" --connect-to ::%s https://%s:%s`, first, auth.DefaultNodeName, port)
	}
	fmt.Fprintf(&text, `  tenure acquire tenant-1 --owner me --ttl 1m
  tenure get tenant-1
  tenure run tenant-2 -- sh -c 'echo "mine at epoch $TENURE_EPOCH"; sleep 60'
  tenure history tenant-2
  tenure watch
  tenure status
  %s/v1/leases/tenant-1
`, curl)
	return c.out.text(input.EscapeLines(text.String()))
}

// A devCluster is the running nodes of a dev cluster.
type devCluster struct {
	ids   []string
	nodes []*node.Node
}

// openDevCluster starts the nodes. One that was removed from the cluster earlier
// is left out.
func openDevCluster(ctx context.Context, home *devHome, log hclog.Logger) (*devCluster, error) {
	peers := make([]node.Peer, home.plan.Nodes)
	for i, addr := range home.plan.Addrs {
		peers[i] = node.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: addr}
	}
	d := &devCluster{}
	for _, p := range peers {
		n, err := node.Open(ctx, node.Config{ID: p.ID, Listen: p.Addr, Peers: peers,
			Dir: filepath.Join(home.dir, p.ID), Network: home.network, TLS: home.tls, Logger: log})
		if errors.Is(err, node.ErrRemoved) {
			log.Warn("not started", "node", p.ID, "reason", err)
			continue
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("node %s: %w", p.ID, err), d.close())
		}
		d.ids, d.nodes = append(d.ids, p.ID), append(d.nodes, n)
	}
	return d, nil
}

// patience is how long a cluster may take to come up before it is said what it
// waits for.
const patience = 5 * time.Second

// waitReady waits until all nodes can serve.
func (d *devCluster) waitReady(ctx context.Context, note func(format string, args ...any)) error {
	for i, n := range d.nodes {
		for {
			soon, cancel := context.WithTimeout(ctx, patience)
			err := n.WaitReady(soon)
			cancel()
			if err == nil {
				break
			}
			if n.Err() != nil || ctx.Err() != nil {
				return fmt.Errorf("node %s: %w", d.ids[i], err)
			}
			note("node %s is not ready yet: %s", d.ids[i], n.Status().WaitsFor)
		}
	}
	return nil
}

// watch returns when ctx ends or no node is left. It notes each node that
// stops.
func (d *devCluster) watch(ctx context.Context, note func(format string, args ...any)) error {
	stopped := make(chan int)
	for i, n := range d.nodes {
		go func() {
			select {
			case <-n.Done():
			case <-ctx.Done():
				return
			}
			select {
			case stopped <- i:
			case <-ctx.Done():
			}
		}()
	}
	for range d.nodes {
		select {
		case <-ctx.Done():
			return nil
		case i := <-stopped:
			note("node %s stopped: %v", d.ids[i], d.nodes[i].Err())
		}
	}
	return errors.New("no node is left")
}

// close closes all nodes at once: there is nobody to hand leadership to.
func (d *devCluster) close() error {
	var (
		wg   sync.WaitGroup
		errs = make([]error, len(d.nodes))
	)
	for i, n := range d.nodes {
		wg.Go(func() { errs[i] = n.Close() })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// A devPlan is what a dev cluster consists of. It is kept with its data.
type devPlan struct {
	Nodes  int      `json:"nodes"`
	Listen string   `json:"listen"`
	Addrs  []string `json:"addrs"` // of the nodes, in order
}

// devPlanFile is where a data folder keeps the plan.
const devPlanFile = "dev.json"

// A devHome is the place of a dev cluster: its folder and its ports, which are
// open from the beginning, so that a busy one is noticed before anything is
// done.
type devHome struct {
	plan      devPlan
	dir       string
	temporary bool
	network   *openPorts
	tls       *auth.TLS // nil for plain text
}

// devCertificates are where a home has what 'tenure cert' would make. The client
// is an admin.
func (h *devHome) devCertificates() (dir, node, client string) {
	dir = filepath.Join(h.dir, "tls")
	return dir, filepath.Join(dir, "node"), filepath.Join(dir, "admin")
}

// secure makes an authority and certificates, unless an earlier start did.
func (h *devHome) secure() error {
	dir, node, client := h.devCertificates()
	ca := filepath.Join(dir, "ca")
	if _, err := os.Stat(client + ".crt"); errors.Is(err, os.ErrNotExist) {
		authority, err := auth.NewAuthority("tenure dev")
		if err != nil {
			return err
		}
		if err := errors.Join(os.MkdirAll(dir, 0o700), writeNewPair(ca, authority)); err != nil {
			return err
		}
		for base, name := range map[string]string{node: auth.DefaultNodeName, client: "admin"} {
			issued, err := authority.Issue(name)
			if err == nil {
				err = writeNewPair(base, issued)
			}
			if err != nil {
				return err
			}
		}
	}
	files, err := auth.Files(node+".crt", node+".key", ca+".crt")
	h.tls = &auth.TLS{Credentials: files}
	return err
}

// openDevHome makes the place of a cluster as it was asked for or, where the
// folder has one already, takes that. What was asked for is then refused if it
// is something else; given reports which flags the user wrote.
func openDevHome(dir string, asked devPlan, given func(flag string) bool) (*devHome, error) {
	h := &devHome{plan: asked, dir: dir, network: &openPorts{Network: node.TCP(), listeners: map[string]net.Listener{}}}
	found := false
	if dir != "" {
		var err error
		if found, err = h.read(asked, given); err != nil {
			return nil, err
		}
	}
	if err := h.listen(); err != nil {
		return nil, errors.Join(err, h.close())
	}
	if found {
		return h, nil
	}
	if err := h.make(); err != nil {
		return nil, errors.Join(err, h.close())
	}
	return h, nil
}

// read looks for the plan in the folder.
func (h *devHome) read(asked devPlan, given func(flag string) bool) (found bool, err error) {
	path := filepath.Join(h.dir, devPlanFile)
	raw, err := input.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	var kept devPlan
	if err := json.Unmarshal(raw, &kept); err != nil || kept.Nodes < 1 || kept.Nodes != len(kept.Addrs) {
		return false, fmt.Errorf("%s can't be read: restore it, or start with another directory", path)
	}
	if given("nodes") && asked.Nodes != kept.Nodes {
		return false, invalid("nodes", strconv.Itoa(asked.Nodes), fmt.Sprintf("%d, with which %s was created, or omitted", kept.Nodes, h.dir))
	}
	if given("listen") && asked.Listen != kept.Listen {
		return false, invalid("listen", strconv.Quote(asked.Listen), fmt.Sprintf("%s, with which %s was created, or omitted", kept.Listen, h.dir))
	}
	h.plan = kept
	return true, nil
}

// listen opens the ports.
func (h *devHome) listen() error {
	addrs := h.plan.Addrs
	if addrs == nil {
		addrs = consecutive(h.plan.Listen, h.plan.Nodes)
	}
	h.plan.Addrs = slices.Clone(addrs)
	for i, addr := range addrs {
		opened, err := h.network.open(addr)
		if err != nil {
			return fmt.Errorf("%w: stop what uses the port, or choose another with --listen", err)
		}
		h.plan.Addrs[i] = opened
	}
	return nil
}

// consecutive returns the addresses of n nodes from the first one's on.
func consecutive(first string, n int) []string {
	host, port, _ := net.SplitHostPort(first)
	number, err := strconv.Atoi(port)
	if err != nil || number == 0 {
		return slices.Repeat([]string{first}, n)
	}
	addrs := make([]string, n)
	for i := range addrs {
		addrs[i] = net.JoinHostPort(host, strconv.Itoa(number+i))
	}
	return addrs
}

// make makes the folder, with the plan if it stays.
func (h *devHome) make() (err error) {
	if h.dir == "" {
		h.temporary = true
		h.dir, err = os.MkdirTemp("", "tenure-dev-")
		return err
	}
	if err := os.MkdirAll(h.dir, 0o700); err != nil {
		return err
	}
	raw, err := json.Marshal(h.plan)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(h.dir, devPlanFile), append(raw, '\n'), 0o600)
}

// close frees the ports that no node took, and removes what is temporary.
func (h *devHome) close() error {
	h.network.close()
	if h.temporary {
		return os.RemoveAll(h.dir)
	}
	return nil
}

// openPorts is a network whose listeners have been opened before the nodes ask
// for them.
type openPorts struct {
	node.Network

	mu        sync.Mutex
	listeners map[string]net.Listener // not taken yet, by address
}

// open opens a listener and returns its address. Port 0 becomes a free one.
func (o *openPorts) open(addr string) (string, error) {
	l, err := o.Network.Listen(addr)
	if err != nil {
		return "", err
	}
	if host, port, _ := net.SplitHostPort(addr); port == "0" {
		_, port, _ = net.SplitHostPort(l.Addr().String())
		addr = net.JoinHostPort(host, port)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.listeners[addr] = l
	return addr, nil
}

// Listen hands out the listener that was opened for the address.
func (o *openPorts) Listen(addr string) (net.Listener, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l, ok := o.listeners[addr]; ok {
		delete(o.listeners, addr)
		return l, nil
	}
	return o.Network.Listen(addr)
}

// close closes the listeners that were not handed out.
func (o *openPorts) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, l := range o.listeners {
		_ = l.Close() // nobody has used it
	}
	clear(o.listeners)
}

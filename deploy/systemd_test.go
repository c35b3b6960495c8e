package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestSystemd runs the unit file under a systemd of its own: process 1 of new
// namespaces, over a copy of this machine's files that is thrown away. It takes root
// and a few seconds, and is part of .ci/nightly.
func TestSystemd(t *testing.T) {
	if os.Getenv("TENURE_SYSTEMD") == "" {
		t.Skip("boots a systemd: set TENURE_SYSTEMD=1, as root")
	}
	dir := t.TempDir()
	run := func(args ...string) {
		t.Helper()
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	program := filepath.Join(dir, "tenure")
	run("go", "build", "-o", program, "../cmd/tenure")
	run(program, "cert", "ca", "--dir", dir)
	run(program, "cert", "node", "node", "--dir", dir)
	unit, err := filepath.Abs("tenure.service")
	if err != nil {
		t.Fatal(err)
	}

	boot := exec.Command("unshare", "--mount", "bash", "-c", systemdBoot, "boot", dir, unit)
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	boot.Stdout, boot.Stderr = log, log
	if err := boot.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = boot.Process.Kill() // and with it, process 1 and all that it started
		_ = boot.Wait()
		run("unshare", "--mount", "bash", "-c", `mount -t cgroup2 none /mnt && for i in {1..100}; do find /mnt/tenure-test -depth -type d -exec rmdir {} + && exit; sleep .1; done; exit 1`)
	})

	// inside runs a script where the unit runs, until it succeeds.
	inside := func(what, script string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
			children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", boot.Process.Pid))
			out, err := exec.Command("nsenter", "-t", strings.TrimSpace(string(children)), "-a", "-r", "-w", "bash", "-ec",
				`m=$(systemctl show -p MainPID --value tenure); tls="--tls-cert /etc/tenure/node.crt --tls-key /etc/tenure/node.key --tls-ca /etc/tenure/ca.crt"; `+script).CombinedOutput()
			if err == nil {
				return
			}
			if time.Now().After(deadline) {
				text, _ := os.ReadFile(log.Name())
				t.Fatalf("%s: %v\n%s\n%s", what, err, out, text)
			}
		}
	}
	inside("waiting for init", `tenure status $tls | grep "tenure init"`)
	inside("init", `tenure init $tls`)
	inside("a lease", `tenure acquire t1 --owner o --request-id i --ttl 5m $tls`)
	inside("a user of its own", `grep -P "^Uid:\t[1-9]\d{4}\t" /proc/$m/status`)
	inside("no other place to write to", `! nsenter -t $m -m -r -w touch /etc/x /usr/x /var/x && nsenter -t $m -m -r -w test -w /var/lib/tenure`)
	inside("a crash", `kill -9 $m; while [ "$(systemctl show -p MainPID --value tenure)" = $m ]; do sleep .1; done`)
	inside("the lease after it", `tenure get t1 $tls | grep held`)
	inside("a stop", `systemctl stop tenure; test "$(systemctl show -p Result --value tenure)" = success`)
	inside("a start", `systemctl start tenure`)
	inside("the lease after it", `tenure get t1 $tls | grep held`)

	manual, err := os.ReadFile("../docs/operations/standalone.md")
	if err != nil {
		t.Fatal(err)
	}
	restore := regexp.MustCompile(`(?m)^tenure restore (\S+) .*--data (\S+) .*`).FindStringSubmatch(string(manual))
	command, backup, data := restore[0], restore[1], restore[2]
	inside("a backup", `tenure status $tls | grep ^CLUSTER >/run/old-cluster; mkdir -p `+filepath.Dir(backup)+`; tenure backup $tls `+backup)
	inside("the manual's restore", `systemctl stop tenure; mv `+data+`{,.old}; `+command+`; systemctl start tenure`)
	inside("the restored cluster", `tenure get t1 $tls; tenure status $tls | grep ^CLUSTER | grep -v "$(awk '{print $2}' /run/old-cluster)"`)
}

// systemdBoot makes a root for systemd and becomes its process 1.
const systemdBoot = `
set -e
mount -t cgroup2 none /mnt
mkdir -p /mnt/tenure-test
echo $$ >/mnt/tenure-test/cgroup.procs
umount /mnt
exec unshare --pid --fork --kill-child --mount --cgroup --uts --ipc --net bash -c '
set -e
cd "$1"
mkdir layers root
mount -t tmpfs tmpfs layers
mkdir layers/upper layers/work
mount -t overlay overlay -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root
install -m 755 tenure root/usr/local/bin/
install -D -t root/etc/tenure node.crt node.key ca.crt
printf "ID=n1\nADDR=127.0.0.1:7400\nPEERS=n1=127.0.0.1:7400\n" >root/etc/tenure/node.env
cp "$2" root/etc/systemd/system/tenure.service
printf "[Unit]\nWants=tenure.service\n" >root/etc/systemd/system/tenure-test.target
cd root
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount --rbind /dev dev
mount --make-rshared .
ip link set lo up
cd /
exec unshare --root="$1/root" env -i PATH="$PATH" container=tenure-test /lib/systemd/systemd --system --unit=tenure-test.target --log-target=console
' inner "$1" "$2"
`

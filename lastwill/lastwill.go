// Package lastwill frees what a crashed service held in milliseconds instead of
// a TTL.
//
// A lease has a TTL because silence proves nothing: its holder may be frozen, or
// cut off, and go on. But most outages begin with a process that crashes on a
// living host, and there the kernel knows at once. One line uses that:
//
//	func main() {
//		lastwill.Main()
//		... // the service as it was: node.Open or client.Dial, holder.New
//	}
//
// Main starts the program again as a child of itself. The child goes on and is the
// service; the first process stays as its parent, passes signals and the exit code
// on, and when the kernel says that the child is gone, it releases exactly what the
// child's holders held. It can be process 1 of a container. A node embedded with
// Config.Dir does the same for a container that was killed as a whole: the next
// process that opens the folder releases what the one before held.
//
// # When it is right
//
// Only where the store that the leases guard keeps the rule of the durable layer
// (docs/design/storage-fencing.md): a write that the process sent before it died may land
// after its successor has begun. A TTL hides that most of the time; this does not.
//
// Nothing is released while something that the service started still runs: it may
// write in the service's name. A frozen service is not gone, and nothing is
// released either; nor if the host dies, or parent and child are killed together
// and the folder does not come back. Then the leases run out, as ever.
//
// # What to know
//
//   - What your packages do before main, both processes do.
//   - Killing the parent (kill -9) sends the service a SIGTERM, and 10 s later a
//     SIGKILL: it is the parent's process number that others know.
//   - Where the nodes have TLS, give it to Main as you give it to them.
//   - The next process that opens a folder knows of what the service started by a lock
//     that it inherits. So start it after node.Open, and let it close no descriptors
//     that it doesn't know. What outlives the service on purpose keeps the lock: the
//     folder opens, but what a crash leaves there runs out while that runs.
//   - Under systemd say KillMode=mixed, so that a SIGTERM comes once, and
//     NotifyAccess=all if the service notifies.
//   - After a crash the parent takes a tenth of a second to end, and up to 3 s
//     while no node answers. It exits with 128 and the number of the signal.
//   - It works on Linux. Elsewhere Main does nothing.
package lastwill

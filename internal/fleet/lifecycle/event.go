package lifecycle

// An Event is something that has happened to a tenant.
type Event struct {
	Kind    Kind
	Reason  Reason // of CloseWanted
	Epoch   uint64 // of Acquired
	Revived bool   // of Opened; see [Tenant]
	Chosen  bool   // of DeleteRequested: this replica deletes the tenant if it has no owner
}

// A Kind is the kind of an event.
type Kind uint8

// The first kinds can happen at any time. The others are the results of an [Effect].
const (
	KeysChanged     Kind = iota // or the lease has, or may have
	Requested                   // a request waits for an Unowned tenant, and this replica is chosen
	Orphaned                    // the tenant has lost its owner, and falls to this replica
	OrphanedInBulk              // the same, for one of very many tenants
	DeleteRequested             // a call of Delete waits
	CloseWanted
	Entered // a request has entered a tenant that has the reason Idle

	Failed // an effect of an attempt has failed or was aborted
	Checked
	Admitted
	Warmed
	Paced
	Announced
	Acquired
	Opened
	OpenFailed
	Erased
	CloseDue
	StillBusy // requests of a held tenant are running, and have not been cancelled
	Postponed // like StillBusy, but the close can wait, and the hold should be lifted
	Quiet
	Closed   // Close has returned, with or without an error
	TimedOut // Open, a request or Close hangs; the gate is closed, and the result is still to come
	Released
	ReleaseFailed
)

// An Effect is work that Step asks for.
type Effect uint8

// The effects, with the events that they end in. Those of an attempt can also end in Failed.
// At most one effect with a result is under way for a tenant.
const (
	CallExists Effect = iota // Checked
	Admit                    // Admitted: a wake has its turn and a slot
	TakeSlot                 // Admitted
	CallWarm                 // Warmed
	Pace                     // Paced: few enough moved tenants wait to be opened
	Announce                 // Announced: this replica holds the move key
	AwaitKeys                // Announced again, once the keys have changed
	Collect                  // Acquired, under the request ID of the move
	Acquire                  // Acquired, if the lease is free
	Queue                    // Acquired, once the lease is free
	Poll                     // Acquired, like Queue but in batches
	Adopt                    // Acquired, in batches, if the tenure Previous is in this replica's name
	CollectOwn               // Acquired, after ReleaseToSelf
	CallOpen                 // Opened or OpenFailed; Failed if the replica is leaving or the gate is closed
	CancelOpen               // makes an Open that then fails end in Failed
	Bar                      // Failed, once other replicas can see that Open has failed here
	CallErase                // Erased, with or without an error
	Abort                    // makes the attempt's current effect end early
	Reoffer                  // lets failover choose a replica for the tenant again
	Serve                    // starts the timers of an open tenant
	Recheck                  // delivers KeysChanged immediately

	QueueClose     // CloseDue, unless HoldRequests follows first
	HoldRequests   // Quiet: no request runs, and it is the tenant's turn to close
	ResumeRequests // ends HoldRequests without a result
	CancelRequests
	CallClose      // Closed
	Abandon        // bars this replica while the tenant is Stuck
	Release        // Released or ReleaseFailed
	ReleaseToTaker // the same
	ReleaseToSelf  // the same
	GiveBack       // Released, for a tenure of which this replica has no lease
)

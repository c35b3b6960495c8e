/* Moves and copies of one server's data directory.

   Directory 0 is the original. Directory 1 is a copy that starts at another
   address. Two peers restart, share what they know, and lose and regain their
   links. Once a peer has accepted the copy, the original is stale. It may then
   start at its old address or at a third one.

   1. A peer that has learned of the move never opens a Raft stream with the
      stale directory.
   2. A stale directory that reaches such a peer at startup opens no stream at all.
   3. A peer does not accept the copy while it reaches the running original.

   Each option removes one rule and must violate an assertion:
   NO_REFUSAL   peers do not check histories
   NO_SURVEY    a directory does not ask its peers at startup
   NO_DISK      peers forget moves when they restart
   NO_TOKENS    moves are only counted
   NO_PROBE     peers do not look for the original before they accept a move */

#define MOVED 1 /* the token of the copy's move */
#define FORK 2  /* the token of the stale directory's own move */

byte token[2];   /* by directory: its move, or 0 */
bool running[2];
byte known[2];   /* by peer: the move that it has recorded, or 0 */
bool link[4];
#define LINK(d, p) link[2 * (d) + (p)]

/* Used only in assertions. */
bool learned[2], warned;

#ifdef NO_TOKENS
#define LACKS(d, p) (known[p] && !token[d])
#else
#define LACKS(d, p) (known[p] && token[d] != known[p])
#endif

#ifdef NO_SURVEY
#define CLEARED(d) true
#else
#define CLEARED(d) !(LINK(d, 0) && LACKS(d, 0) || LINK(d, 1) && LACKS(d, 1))
#endif

#ifdef NO_REFUSAL
#define REFUSES(p, d) false
#else
#define REFUSES(p, d) LACKS(d, p)
#endif

#define DISPLACES(p) (!known[p] && running[0] && !token[0] && LINK(0, p))
#ifdef NO_PROBE
#define PROBE_FAILS(p) false
#else
#define PROBE_FAILS(p) DISPLACES(p)
#endif

inline record(move) {
  known[_pid] = (known[_pid] -> known[_pid] : move);
  learned[_pid] = learned[_pid] || known[_pid] == MOVED
}

active [2] proctype peer() {
  do
  :: LINK(0, _pid) = !LINK(0, _pid)
  :: LINK(1, _pid) = !LINK(1, _pid)
  :: d_step { record(known[1 - _pid]) }
  :: d_step { /* a stream with the original */
       running[0] && LINK(0, _pid) && !REFUSES(_pid, 0) ->
       assert(!learned[_pid]);
       assert(!warned);
       record(token[0]) }
  :: d_step { /* a stream with the copy */
       running[1] && LINK(1, _pid) && !REFUSES(_pid, 1) && !PROBE_FAILS(_pid) ->
       assert(!DISPLACES(_pid));
       record(token[1]) }
#ifdef NO_DISK
  :: known[_pid] = 0
#endif
  od
}

active proctype operator() {
  do
  :: running[0] = false
  :: running[1] = false
  :: d_step { !running[0] && (learned[0] || learned[1]) -> token[0] = FORK }
  :: d_step { !running[1] -> token[1] = MOVED; running[1] = CLEARED(1) }
  :: d_step {
       !running[0] ->
       warned = LINK(0, 0) && learned[0] || LINK(0, 1) && learned[1];
       running[0] = CLEARED(0) }
  od
}

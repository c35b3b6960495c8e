/* Elections during membership changes.

   Servers 0 to 2 start as voters. Server 3 is a nonvoter that can be promoted; it
   also represents a wiped node, which is a new server. Any voter can be removed.
   Logs are paths in a tree of entries, so followers can lag and diverge.
   An election is atomic and stops the previous leader.

   Safety:   every leader has all committed entries.
   Progress: a set of live servers can elect if it is a majority of the committed
             configuration and of each configuration that may still commit.

   Each option removes one rule and must violate an assertion:
   KNOWN_VOTERS_ONLY  a server votes only for voters of its own configuration
   SELF_REMOVAL       a leader appends its own removal
   EARLY_REMOVAL      a follower receives its own removal before it commits
   EARLY_NONVOTER     a nonvoter receives entries before the leader has committed one */

#define ENTRIES 6

/* By entry. Entries are numbered in order of creation, so a higher number is a
   more up-to-date log. Sets are bit masks. */
byte path[ENTRIES];    /* the entry and its ancestors */
byte voters[ENTRIES], removed[ENTRIES];
byte tip[4];           /* each server's last entry */
byte leader, newest, committed;
bool established;      /* the leader has committed an entry of its term */
hidden byte up, c, e, quorate, elects;

#define IN(set, i) (((set) >> (i)) & 1)
#define SIZE(s) (IN(s, 0) + IN(s, 1) + IN(s, 2) + IN(s, 3))
#define MAJORITY(s, of) (2 * SIZE((s) & (of)) > SIZE(of))
#define HAS(i, x) IN(path[tip[i]], x)
#define HOLDERS(x) (HAS(0, x) | HAS(1, x) << 1 | HAS(2, x) << 2 | HAS(3, x) << 3)

#ifdef KNOWN_VOTERS_ONLY
#define GRANTS(v, i) (tip[v] <= tip[i] && IN(voters[tip[v]], i))
#else
#define GRANTS(v, i) (tip[v] <= tip[i])
#endif
#define VOTES(i) (GRANTS(0, i) | GRANTS(1, i) << 1 | GRANTS(2, i) << 2 | GRANTS(3, i) << 3)
#define WINS(i, live) (IN((live) & voters[tip[i]], i) && MAJORITY(VOTES(i) & (live), voters[tip[i]]))

#ifdef SELF_REMOVAL
#define MAY_CHANGE(i) (IN(voters[newest], leader) && voters[newest] != 1 << i)
#else
#define MAY_CHANGE(i) (i != leader)
#endif

#ifdef EARLY_REMOVAL
#define MAY_SEND(i) true
#else
#define MAY_SEND(i) (!IN(removed[newest], i) || IN(removed[committed], i))
#endif

#ifdef EARLY_NONVOTER
#define WITHHELD(i) false
#else
#define WITHHELD(i) (!established && !IN(voters[newest], i))
#endif

/* The leader appends an entry that toggles a set of voters. */
inline append(toggle) {
  newest++;
  path[newest] = path[tip[leader]] | 1 << newest;
  voters[newest] = voters[tip[leader]] ^ (toggle);
  removed[newest] = removed[tip[leader]] | voters[tip[leader]] & (toggle);
  tip[leader] = newest
}

active [4] proctype server() {
end:
  do
  :: d_step { /* wins an election */
       newest < ENTRIES - 1 && WINS(_pid, 15) ->
       assert(HAS(_pid, committed));
       leader = _pid; established = false; append(0) }
  :: d_step { /* is promoted or removed */
       established && newest < ENTRIES - 1 && committed == newest && !IN(removed[newest], _pid) && MAY_CHANGE(_pid) ->
       append(1 << _pid) }
  :: d_step { /* receives the first entry that it lacks */
       tip[_pid] != newest && MAY_SEND(_pid) && !WITHHELD(_pid) ->
       e = 0;
       do
       :: HAS(leader, e) && !HAS(_pid, e) -> break
       :: else -> e++
       od;
       tip[_pid] = e }
  od
}

active proctype cluster() {
  d_step { path[0] = 1; voters[0] = 7 };
  do
  :: d_step { MAJORITY(HOLDERS(newest), voters[newest]) -> committed = newest; established = true }
  :: d_step {
       for (up : 1 .. 15) {
         quorate = true;
         for (e : committed .. newest) {
           quorate = quorate && (!HOLDERS(e) || MAJORITY(up, voters[e]))
         }
         elects = false;
         for (c : 0 .. 3) { elects = elects || WINS(c, up) }
         assert(elects || !quorate)
       }
       skip }
  od
}

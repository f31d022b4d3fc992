/*
 * Extends commit.pml with footprints, lanes and staged rounds (docs/internals/two-phase-commit.md).
 *
 * Shard s has slot s, with the keys 2s and 2s + 1. Only key 3 exists at first, and it may expire. A staged round logs
 * four entries at each shard: 0 and 1 lock one key each, and 2 and 3 are the pieces of those keys. An ordinary round
 * does all four in one entry. Sets of keys are bit masks.
 *
 * The server has fewer intermediate states: it locks all keys in its first entry, may move the lock's time in a
 * second, and drops all pieces of an aborted round at once.
 *
 * As in commit.pml, a step is one applied entry or one message, reservations are left out, and `truth` is a single
 * store in which a transaction happens at its decision.
 */
#define ROUNDS (1 + (RIVAL || LANES || RETRY))
#define ENTRIES 4
#define has(keys, k) (((keys) >> (k)) & 1)
#define keysOf(s) (3 << 2 * (s))

/* Round 1 is a staged rival from shard 1, a light round of the same coordinator, or a retry of round 0. */
#define request(r) (RETRY -> 0 : r)
#define home(r) (RIVAL -> r : 0)
#define isStaged(r) (r == 0 -> !LIGHT : !LANES)
#define uses(s) (s == 0 || !LOCAL)
#define prepares(r, s) (uses(s) && (isStaged(r) || s != home(r)))

/*
 * Request 0 writes the keys 0, 2 and 3, or with LOCAL 0 and 1. With BRANCH it reads the same keys, but writes only
 * key 0 if key 3 exists, and only key 2 otherwise. Request 1 reads the keys 0 and 2, and writes key 2.
 */
#define reads(r) (request(r) == 1 -> 5 : (LOCAL -> 3 : 13))
#define writes(r) (request(r) == 1 -> 4 : (BRANCH -> (seen(r, 3) -> 1 : 4) : reads(r)))
#define written(r) (2 + request(r))

#define seen(r, k) seenValues[(r) * 4 + k]
#define part(r, s) parts[(r) * 2 + s]
#define me part(r, s)
#define visibleAt(k, isDue) ((k == 3 && ttl && isDue) -> 0 : value[k])
#define visible(k) visibleAt(k, due)
#define isReadable(k) (!frozen[k / 2] && !has(covered, k))
#define holds(r, s) (lock[s] == r + 1)
#define both(test) (test(0) && test(1))
#define isRead(s) (!uses(s) || part(r, s).read)
#define hasLocked(s) (!uses(s) || part(r, s).acked == 2)
#define hasVoted(s) (!prepares(r, s) || part(r, s).acked == ENTRIES)
#define isListed(s) (prepares(r, s) && (s != home(r) || !NO_OWN_DECISION))
#define hasFinished(s) (!isListed(s) || part(r, s).finished)
#define isOpen(r) (phase[r] != idle && phase[r] != over && born[r] == term[home(r)])
#define isInherited(r) (entry[r] == appended && entryTerm[r] != term[home(r)])
#define isFinishing(s) (outcome[s] == committed)

/* T1. A staged round accepts a key that has expired since its read, but not a live key that it took for expired. */
#define isExpiryValid(r) (!has(reads(r), 3) || seen(r, 3) == visible(3) || isStaged(r) && (seen(r, 3) || NO_ABSENT_CHECK))
#define isValid(r, s) (!frozen[s] && !draining[s] && part(r, s).moved == moved[s] && change[s] == part(r, s).number && \
  (s == 0 || isExpiryValid(r)) && (s != home(r) || !receipt[request(r)]))

mtype = { idle, reading, locking, voting, proposed, over, none, queued, appended, committed, aborted };
typedef Part { byte number, sent, acked; bit read, moved, inFlight, no, abort, finished, wasDue };

byte value[4], truth[4], change[2], term[2];
bit ttl, truthTtl, due, receipt[2], frozen[2], moved[2], draining[2], held[2], removed, duplicated, cutOff;

/* The record of the round that locks a slot. `lockDue` is its time: whether key 3 was due at its last lock entry. */
byte lock[2], logged[2], covered, pieces;
bit lockDue;
mtype outcome[2] = none;

Part parts[4];
byte seenValues[8], footprint[2], born[2], entryTerm[2], applied[2];
mtype phase[2] = idle, entry[2] = none;
bit decision[2], fenced;
hidden byte i;

/* Once somebody has seen a key expired, it is gone. */
inline observe(k, v) {
  if :: k == 3 && v == 0 && truthTtl && due -> truth[3] = 0; truthTtl = 0 :: else fi;
  assert(v == truth[k])
}

/* With ONE_CHANGE, as for a gRPC Txn, only the first piece of a slot takes a change number. */
inline store(k) {
  if
  :: has(writes(r), k) ->
    value[k] = written(r); ttl = ttl && k != 3;
    change[k / 2] = (ONE_CHANGE -> part(r, k / 2).number : change[k / 2]) + 1
  :: else
  fi
}

inline unlock(s) {
  lock[s] = 0; logged[s] = 0; outcome[s] = none; covered = covered & ~keysOf(s); lockDue = lockDue && s == 0
}

inline giveUp() {
  for (i : 0 .. 1) { part(r, i).abort = prepares(r, i) && !SILENT };
  phase[r] = over
}

inline compareAll() {
  for (i : 0 .. 3) { assert(value[i] == truth[i] || i == 3 && ttl && due && truth[3] == 0) }
}

proctype coordinator(byte r) {
end: do
  :: d_step { phase[r] == idle && !draining[home(r)] && !moved[home(r)] -> born[r] = term[home(r)]; phase[r] = reading }
  :: d_step { phase[r] == reading && both(isRead) ->
      footprint[r] = writes(r);
      for (i : 0 .. 3) {
        if
        :: has(reads(r), i) && !NO_READ_KEYS && (seen(r, i) || !isStaged(r)) -> footprint[r] = footprint[r] | 1 << i
        :: else
        fi
      };
      phase[r] = (isStaged(r) -> locking : voting) }
  /* The second execution. It may read an absent key that was left out of the footprint, but not write it. */
  :: d_step { phase[r] == locking && both(hasLocked) ->
      if :: part(r, 1).wasDue && seen(r, 3) == 1 && !NO_SECOND_RUN -> seen(r, 3) = 0 :: else fi;
      if :: (writes(r) & ~footprint[r]) && !NO_WRITES_INSIDE -> giveUp() :: else -> phase[r] = voting fi }
  :: d_step { phase[r] == voting && both(hasVoted) ->
      if :: draining[home(r)] && !isStaged(r) -> giveUp() :: else -> phase[r] = proposed; entry[r] = queued fi }
  :: d_step { (phase[r] == locking || phase[r] == voting) && (TIMEOUT || part(r, 0).no || part(r, 1).no) -> giveUp() }
  :: d_step { phase[r] != idle && phase[r] != over && !isOpen(r) -> phase[r] = over } /* it crashes */
  :: d_step { entry[r] == queued && !held[home(r)] -> entry[r] = appended; entryTerm[r] = term[home(r)] }
  :: d_step { isInherited(r) -> entry[r] = none } /* overwritten */
  :: d_step { entry[r] == appended ->
      entry[r] = none;
      if
      /* The coordinator needs a slot of its own, or its shard could be removed with the decision (T6). */
      :: (NO_TERM || entryTerm[r] == born[r]) && (NO_OWN_SLOT || !moved[home(r)]) &&
         (isStaged(r) -> holds(r, home(r)) && logged[home(r)] == ENTRIES : !lock[0] && isValid(r, 0)) ->
        for (i : 0 .. 3) {
          if :: has(reads(r), i) -> observe(i, seen(r, i)) :: else fi;
          if :: has(writes(r), i) -> truth[i] = written(r); truthTtl = truthTtl && i != 3 :: else fi
        };
        if :: !isStaged(r) -> store(0); store(1); receipt[request(r)] = 1 :: else fi;
        decision[r] = isListed(0) || isListed(1); phase[r] = over;
        applied[request(r)]++; assert(applied[request(r)] == 1)
      :: else -> giveUp()
      fi }
  :: d_step { decision[r] && !held[home(r)] && both(hasFinished) -> decision[r] = 0 }
  od
}

/* Applies stage entry n. An entry that the record already has is acknowledged again. */
inline stage(n) {
  if
  :: holds(r, s) && (n < logged[s] && !(NO_ORDER && n < me.acked) || NO_LAST_VOTES && n == 3 && s != home(r))
  :: else ->
    if
    :: (n == 0 -> !lock[s] : holds(r, s) && (n == logged[s] || NO_ORDER)) && (n >= 2 || isValid(r, s)) &&
       (outcome[s] == none || NO_CLOSED_RECORD) ->
      lock[s] = r + 1; logged[s]++;
      if
      :: n < 2 -> covered = covered | footprint[r] & 1 << (2 * s + n)
      :: else -> pieces = pieces | 1 << (2 * s + n - 2)
      fi;
      if :: s == 1 && (n == 0 || n == 1 && !NO_LAST_TIME || NO_FIXED_TIME) -> lockDue = due :: else fi
    :: else -> me.no = 1
    fi
  fi;
  if :: !me.no && n == me.acked -> me.acked++; me.wasDue = s == 1 && (n == 1 -> lockDue : me.wasDue) :: else fi
}

inline finishPiece(k) {
  if :: has(pieces, k) && isFinishing(s) -> store(k) :: else fi;
  pieces = pieces & ~(1 << k)
}

/* Applies one finish entry. The first stores the outcome, and the last stores the receipt and unlocks. */
inline finish(verdict) {
  i = outcome[s] != none || !isStaged(r);
  if :: outcome[s] == none -> outcome[s] = verdict; finishPiece((2 * s)) :: else fi;
  if
  :: i ->
    if :: isFinishing(s) && s == home(r) && has(pieces, 2 * s + 1) -> receipt[request(r)] = 1 :: else fi;
    finishPiece((2 * s + 1)); unlock(s)
  :: else
  fi
}

inline load() {
  me.read = 1; me.moved = moved[s]; me.number = change[s];
  for (i : 2 * s .. 2 * s + 1) { seen(r, i) = (has(reads(r), i) -> visible(i) : 0) }
}

#define mayLoad (phase[r] == reading && !me.read && !lock[s] && !frozen[s])
#define isReachable (!held[s] && !(cutOff && s == 1))
#define isKnown(r) (isOpen(r) && !(NO_BOTH_LANES && r == 0 && isOpen(1)))
#define repeat(n) d_step { DUPLICATE && !duplicated && isStaged(r) && n < me.sent && !held[s] -> duplicated = 1; stage(n) }
proctype participant(byte r; byte s) {
end: do
  :: d_step { mayLoad -> load(); skip }
  /* The coordinator's estimate of this shard's time is ahead of the log. */
  :: d_step { mayLoad && AHEAD && s == 1 && ttl -> load(); seen(r, 3) = 0 }
  :: d_step { prepares(r, s) && me.sent == me.acked && !me.inFlight &&
      (phase[r] == locking && me.sent < 2 || phase[r] == voting && me.sent < ENTRIES) ->
      me.sent = (isStaged(r) -> me.sent + 1 : ENTRIES); me.inFlight = 1 }
  :: d_step { me.inFlight && TIMEOUT -> me.inFlight = 0 } /* lost */
  :: d_step { me.inFlight && !(NO_ABORT_ON_LOCK && lock[s] && !holds(r, s)) ->
      me.inFlight = 0;
      if :: isStaged(r) -> stage((me.sent - 1)) :: else -> for (i : 0 .. 3) { stage(i) } fi; skip }
  :: repeat(0) :: repeat(1) :: repeat(2) :: repeat(3)
  :: d_step { decision[r] && isReachable && holds(r, s) -> finish(committed) }
  :: d_step { decision[r] && isReachable && !holds(r, s) && !me.finished -> me.finished = 1 }
  :: d_step { me.abort && isReachable -> me.abort = 0; if :: holds(r, s) -> finish(aborted) :: else fi }
  /* Any leader of the shard continues from the stored outcome. */
  :: d_step { holds(r, s) && outcome[s] != none && !held[s] && !NO_OUTCOME -> finish(outcome[s]) }
  /* Status answers "aborted". The answer may arrive at any later time. */
  :: d_step { holds(r, s) && !me.abort && (removed && home(r) == 0 || !decision[r] && !isKnown(r) && !isInherited(r)) ->
      me.abort = 1 }
  od
}

/* Any number of reads of single keys, which pass a lock outside its footprint. */
#define get(k) d_step { isReadable(k) && visible(k) != truth[k] -> observe(k, visible(k)) }
proctype getter() {
end: do
  :: get(0) :: get(1) :: get(2) :: get(3)
  :: d_step { NO_PASSING_ALLOWED && isFinishing(0) && isReadable(1) -> assert(false) }
  od
}

/* One write of a single key. It waits for the whole slot, even outside the footprint. */
proctype writer(byte k) {
  d_step { !frozen[k / 2] && !held[k / 2] && (!lock[k / 2] || NO_WRITES_WAIT && isReadable(k)) ->
    value[k] = 9; truth[k] = 9; change[k / 2]++ }
}

/* The entry node has lost its reply, and asks for the receipt. If there is none, request 0 must never apply. */
proctype inquiry() {
  d_step { !lock[0] || NO_INQUIRY_WAITS -> fenced = !receipt[0]; receipt[0] = 1 }
}

/* A read-only transaction on two keys (T8). It takes effect at its last read. */
#define look(n, k) d_step { isReadable(k) || NO_LOOK_FOOTPRINT -> got[n] = visible(k); at[n] = change[k / 2]; \
  if :: isReadable(k) -> observe(k, got[n]) :: else fi; wasTrue = n && got[0] == truth[a] && got[1] == truth[b] }
#define check(n, k) d_step { failed = failed || !isReadable(k) && !NO_CHECK_FOOTPRINT || change[k / 2] != at[n] || visible(k) != got[n] }
proctype reader(byte a; byte b) {
  byte got[2], at[2];
  bit wasTrue, failed;
  look(0, a); look(1, b);
  if :: check(0, a); check(1, b) :: check(1, b); check(0, a) fi;
  assert(wasTrue || failed)
}

/* A view of shard 1 waits for the lock that it finds. It reads a slot that is locked later at the time of that lock. */
proctype view() {
  byte awaited;
  bit wasCommitted;
  d_step { awaited = lock[1]; wasCommitted = applied[0] };
  !awaited || lock[1] != awaited;
  d_step { !isFinishing(1) || NO_VIEW_WAITS ->
    assert((value[2] == written(0)) == (value[3] == written(0)));
    assert(!wasCommitted || value[2] == written(0));
    if :: !applied[0] && !visibleAt(3, (lock[1] -> lockDue : due)) -> observe(3, 0) :: else fi }
}

/* A follower of shard 1 stops at any entry. The client of request 0 then reads key 3 there, with its session token. */
#define catchUp copy = value[3]; copyChange = change[1]; isCovered = has(covered, 3)
proctype follower() {
  byte copy, copyChange;
  bit isCovered;
  d_step { catchUp };
end: d_step { applied[0] ->
    if :: copyChange < part(0, 1).number + 2 - ONE_CHANGE && !NO_READ_INDEX -> catchUp :: else fi };
  if :: isCovered && !NO_TOKEN_FOOTPRINT -> d_step { !has(covered, 3) -> catchUp } :: else fi;
  assert(copy == written(0))
}

proctype expiry() {
  due = 1;
  d_step { !frozen[1] && !held[1] && !lock[1] && (!PROGRESS || applied[0]) ->
    if :: ttl -> observe(3, 0); value[3] = 0; ttl = 0; change[1]++ :: else fi }
}

/* A participant's election changes nothing in its log, so only those of coordinators are steps. */
proctype election() {
  if :: d_step { !held[0] -> term[0]++ } :: d_step { RIVAL && !held[1] -> term[1]++ } :: skip fi
}

/* Shard 1 never hears from the coordinator again. */
proctype partition() {
  cutOff = 1
}

/* Slot s moves to a new shard, without locks, pieces or decisions. An empty shard 0 is then removed. */
proctype merge(byte s) {
  d_step { !held[s] && (!lock[s] || NO_FREEZE_WAITS && isFinishing(s)) -> frozen[s] = 1 };
  d_step { !held[s] -> moved[s] = 1; frozen[s] = 0; unlock(s); pieces = pieces & ~keysOf(s) };
  d_step { s == 1 || !decision[0] && (RIVAL || !decision[1]) -> removed = s == 0 }
}

#define isSettled(r) (home(r) != s || entry[r] != appended && (phase[r] != proposed || !isOpen(r)))
proctype backup(byte s) {
  draining[s] = 1;
  d_step { (!lock[s] || NO_CUT_WAITS && isFinishing(s)) && both(isSettled) ->
    held[s] = 1;
    if
    :: held[0] && held[1] -> compareAll(); for (i : 0 .. 1) { held[i] = 0; draining[i] = 0 }
    :: else
    fi; skip }
}

init {
  byte r;
  atomic {
    value[3] = 1; truth[3] = 1; ttl = EXPIRY; truthTtl = EXPIRY;
    for (r : 0 .. ROUNDS - 1) {
      run coordinator(r); run participant(r, 0);
      if :: uses(1) -> run participant(r, 1) :: else fi
    };
    run getter();
    if :: EXPIRY -> run expiry() :: else fi;
    if :: WRITER -> if :: run writer(1) :: run writer(2) fi :: else fi;
    if :: INQUIRY -> run inquiry() :: else fi;
    if :: READER -> if :: run reader(0, 3) :: run reader(3, 0) :: run reader(2, 0) :: run reader(2, 3) fi :: else fi;
    if :: VIEW -> run view() :: else fi;
    if :: FOLLOWER -> run follower() :: else fi;
    if :: ELECTION -> run election() :: else fi;
    if :: PARTITION -> run partition() :: else fi;
    if :: MERGE -> if :: run merge(0) :: run merge(1) fi :: else fi;
    if :: BACKUP -> run backup(0); run backup(1) :: else fi
  };
  timeout;
  d_step {
    assert(!isFinishing(0) && !isFinishing(1));
    if
    :: !cutOff -> compareAll(); assert(!lock[0] && !lock[1] && !pieces && !decision[0] && !decision[1])
    :: else
    fi;
    assert(!fenced || !applied[0]);
    /* With PROGRESS, a reservation holds back the sweep, and the round must commit whenever its key expires. */
    assert(!PROGRESS || applied[0]);
    assert(!NO_COMMIT_ALLOWED || applied[0] + applied[1] < ROUNDS)
  }
}

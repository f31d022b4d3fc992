/*
 * The ordinary rounds of docs/internals/two-phase-commit.md. staged.pml adds footprints, lanes and staged rounds.
 *
 * Three shards, three slots, one key in each slot. One step is one applied log entry or one message: Raft is
 * taken as correct. Reservations are left out, because safety must not depend on them.
 * Not modelled: batches, collections, followers, session tokens. A pin step is represented by `freeze`.
 *
 * `truth` is the specification: a single store in which a transaction happens at its commit entry. That lies
 * between request and reply, so agreement with `truth` is strict serializability.
 *
 * -DNAME=1 switches on a part of the scenario; -DNO_NAME=1 removes a rule. ./check sets all others to 0.
 */
#define SLOTS 3
#define ROUNDS (1 + (RIVAL || RETRY))

/* Round 0 has its first key in slot 0. Round 1 is a rival with its first key in slot 1, or a retry of round 0. */
#define request(r) (RETRY -> 0 : r)
#define first(r) request(r)
#define uses(s) (s < 2 || THREE)
#define writes(r, s) (uses(s) && (!SKEW || s == first(r)))
#define isPersist(s) (EXPIRY && s == 1)

#define visible(s) ((ttl[s] && due) -> 0 : value[s])
#define serves(h, s) (owner[s] == h && !frozen[s])
#define part(r, s) parts[(r) * SLOTS + s]
#define me part(r, s)
#define all(test) (test(0) && test(1) && test(2))
#define isOther(s) (uses(s) && s != first(r))
#define isRead(s) (!uses(s) || part(r, s).read)
#define hasVoted(s) (!isOther(s) || part(r, s).yes)
#define hasFinished(s) (!isOther(s) || part(r, s).finished)
#define isUnchanged(s) ((NO_CHANGE || change[s] == part(r, s).number) && (NO_REVISION || visible(s) == part(r, s).seen))
#define isOpen(r) (phase[r] != idle && phase[r] != over && born[r] == term[decider[r]])
#define isInherited(r) (entry[r] == appended && entryTerm[r] != term[decider[r]])
#define require(what) assert((what) || (recovered && !NO_LOSS_ALLOWED))

mtype = { idle, reading, voting, proposed, over, none, queued, appended };
typedef Part { byte shard, seen, number, prepares; bit read, yes, no, abort, finished };

byte owner[SLOTS], value[SLOTS], change[SLOTS], lock[SLOTS], truth[SLOTS];
bit frozen[SLOTS], ttl[SLOTS], truthTtl[SLOTS], due, recovered;
byte term[3];
bit draining[3], held[3], removed[3];
Part parts[6];
mtype phase[2] = idle, entry[2] = none;
byte decider[2], born[2]; /* shard and term of the coordinator */
byte entryTerm[2], applied[2];
bit decision[2], session[2];
hidden byte i;

/* Once somebody has seen a key expired, it is gone. */
inline observe(s, v) {
  if :: v == 0 && truthTtl[s] && due -> truth[s] = 0; truthTtl[s] = 0 :: else fi;
  require(v == truth[s])
}

inline store(s) {
  if
  :: writes(r, s) ->
    require(NO_CHANGE || change[s] == part(r, s).number); /* the reply has named the next revision */
    change[s]++;
    if
    :: !isPersist(s) -> value[s] = 2 + request(r)
    :: isPersist(s) && part(r, s).seen != 0 && !(NO_BLIND_FINISH && due) -> ttl[s] = 0
    :: else
    fi
  :: else
  fi
}

inline giveUp() {
  for (i : 0 .. 2) { part(r, i).abort = isOther(i) && !SILENT };
  phase[r] = over
}

inline compareAll() {
  for (i : 0 .. 2) { require(value[i] == truth[i] && ttl[i] == truthTtl[i] || ttl[i] && due && truth[i] == 0) }
}

/* A deposed coordinator keeps running. */
proctype coordinator(byte r) {
end: do
  :: d_step { phase[r] == idle && !draining[owner[first(r)]] ->
      decider[r] = owner[first(r)]; born[r] = term[decider[r]]; phase[r] = reading }
  :: d_step { phase[r] == reading && all(isRead) ->
      for (i : 0 .. 2) { part(r, i).prepares = (isOther(i) -> 1 + DUPLICATE : 0) };
      phase[r] = voting }
  :: d_step { phase[r] == voting && (all(hasVoted) || NO_ALL_VOTES) -> phase[r] = proposed; entry[r] = queued }
  :: d_step { phase[r] == voting && (TIMEOUT || part(r, 0).no || part(r, 1).no || part(r, 2).no) -> giveUp() }
  :: d_step { phase[r] == proposed && NO_PATIENT_COORDINATOR -> giveUp() }
  :: d_step { phase[r] != idle && phase[r] != over && !isOpen(r) -> phase[r] = over } /* it crashes */
  /* A queued proposal may reach the log in a later term of the same node. */
  :: d_step { entry[r] == queued && !held[decider[r]] -> entry[r] = appended; entryTerm[r] = term[decider[r]] }
  :: d_step { isInherited(r) -> entry[r] = none } /* overwritten */
  :: d_step { entry[r] == appended ->
      entry[r] = none;
      if
      :: (NO_TERM || entryTerm[r] == born[r]) && (NO_SESSION || !session[request(r)]) &&
         (NO_OWN_CHECK || serves(decider[r], first(r)) && !lock[first(r)] && isUnchanged(first(r))) ->
        for (i : 0 .. 2) {
          if :: uses(i) -> observe(i, part(r, i).seen) :: else fi;
          if
          :: writes(r, i) && isPersist(i) -> truthTtl[i] = 0
          :: writes(r, i) && !isPersist(i) -> truth[i] = 2 + request(r)
          :: else
          fi
        };
        store(first(r));
        decision[r] = 1; session[request(r)] = 1; phase[r] = over;
        applied[request(r)]++; require(applied[request(r)] == 1)
      :: else -> giveUp()
      fi }
  :: d_step { decision[r] && !held[decider[r]] && (all(hasFinished) || NO_KEEP) -> decision[r] = 0 }
  od
}

proctype participant(byte r; byte s) {
end: do
  :: d_step { phase[r] == reading && !me.read && !lock[s] && !frozen[s] ->
      me.read = 1; me.shard = owner[s]; me.seen = visible(s); me.number = change[s] }
  :: d_step { me.prepares > 0 && TIMEOUT -> me.prepares-- } /* lost */
  :: d_step { me.prepares > 0 && !(NO_REFUSE && draining[me.shard]) ->
      me.prepares--;
      if
      :: !draining[me.shard] && (NO_OWNER || serves(me.shard, s)) && (NO_EXCLUSIVE || !lock[s]) && isUnchanged(s) ->
        me.yes = 1;
        if :: owner[s] == me.shard && (writes(r, s) || !NO_READ_LOCK) -> lock[s] = r + 1 :: else fi
      :: else -> me.no = 1
      fi }
  :: d_step { isOther(s) && decision[r] && !held[me.shard] && (!me.finished || lock[s] == r + 1) ->
      me.finished = 1;
      if :: lock[s] == r + 1 -> store(s); lock[s] = 0 :: else fi }
  :: d_step { me.abort && !held[me.shard] ->
      me.abort = 0;
      if :: lock[s] == r + 1 || NO_ID -> lock[s] = 0 :: else fi }
  /* Status answers "aborted". The answer may arrive at any later time. */
  :: d_step { lock[s] == r + 1 && !me.abort && !NO_STATUS &&
      (removed[decider[r]] || !decision[r] && (NO_PENDING || !isOpen(r)) && (NO_BARRIER || !isInherited(r)) ||
       NO_LEADER_CHECK && term[decider[r]] > 0 && !decision[r] && !isInherited(r) || NO_PATIENT_PARTICIPANT) -> me.abort = 1 }
  od
}

/* One read and one delete of a single key. */
proctype single(byte s) {
  bit hasRead, hasWritten;
end: do
  :: d_step { !hasRead && !frozen[s] && (!lock[s] || NO_READS_WAIT) -> hasRead = 1; observe(s, visible(s)) }
  :: d_step { !hasWritten && !frozen[s] && !held[owner[s]] && (!lock[s] || NO_WRITES_WAIT) ->
      hasWritten = 1; value[s] = 0; ttl[s] = 0; truth[s] = 0; truthTtl[s] = 0; change[s]++ }
  od
}

/* A read-only transaction on slots 0 and 1. It takes effect at its last read. */
proctype reader() {
  byte got[2], at[2], s;
  bit wasTrue, failed;
  if :: s = 0 :: s = 1 fi;
#define look d_step { !frozen[s] && (!lock[s] || NO_LOOK_WAITS) -> got[s] = visible(s); at[s] = change[s]; \
    if :: !lock[s] -> observe(s, got[s]) :: else fi; \
    wasTrue = got[0] == truth[0] && got[1] == truth[1]; s = 1 - s }
#define check d_step { failed = failed || frozen[s] || lock[s] && !NO_CHECK_LOCK || change[s] != at[s] || visible(s) != got[s]; s = 1 - s }
  look; look;
  if :: s = 0 :: s = 1 fi;
  check; check;
  require(wasTrue || failed && !NO_CHECK)
}

proctype expiry() {
  due = 1;
  d_step { !frozen[1] && !held[owner[1]] && (!lock[1] || NO_SWEEP_WAITS) ->
    if :: ttl[1] -> observe(1, 0); value[1] = 0; ttl[1] = 0; change[1]++ :: else fi }
}

proctype election() {
  if :: d_step { !held[0] -> term[0]++ } :: d_step { ROUNDS > 1 && !held[1] -> term[1]++ } :: skip fi
}

/* Slot s moves to shard 2, and its shard is removed. Locks and decisions do not move. */
proctype merge() {
  byte s;
  if :: s = 0 :: s = 1 fi;
  d_step { !held[s] && (!lock[s] || NO_FREEZE_WAITS) -> frozen[s] = 1 };
  d_step { !held[s] && !held[2] -> owner[s] = 2; frozen[s] = 0; lock[s] = 0 };
  d_step { NO_REMOVAL_WAITS || !(decision[0] && decider[0] == s || decision[1] && decider[1] == s) ->
    for (i : 0 .. 1) { decision[i] = decision[i] && decider[i] != s };
    removed[s] = 1 }
}

/* A hold has no time limit here, so a backup that waits in a circle is found. */
#define isFree(s) (owner[s] != h || !lock[s])
#define isSettled(r) (decider[r] != h || entry[r] != appended && (NO_DRAIN_ROUNDS || !isOpen(r) || phase[r] == reading))
proctype backup(byte h) {
  d_step { for (i : 0 .. 1) { if :: decider[i] == h && phase[i] == reading -> phase[i] = over :: else fi }; draining[h] = 1 };
  d_step { (NO_DRAIN_LOCKS || all(isFree)) && isSettled(0) && isSettled(1) ->
    held[h] = 1;
    if
    :: held[0] && held[1] && (held[2] || !(THREE || MERGE)) ->
      compareAll();
      for (i : 0 .. 2) { held[i] = 0; draining[i] = 0 }
    :: else
    fi; skip }
}

/* All nodes stop, and shard h returns to an earlier state. Terms stand for generations, too. */
proctype recovery() {
  byte h, oldValue, oldChange, oldLock;
  bit oldDecision;
  if :: h = 0 :: h = 1 fi;
  d_step { oldValue = value[h]; oldChange = change[h]; oldLock = lock[h]; oldDecision = decision[h] };
  d_step { value[h] = oldValue; change[h] = oldChange; lock[h] = oldLock; decision[h] = oldDecision;
    for (i : 0 .. 5) { parts[i].prepares = 0; parts[i].abort = 0; parts[i].finished = 0 };
    for (i : 0 .. 1) { term[i]++; if :: phase[i] != idle -> phase[i] = over :: else fi };
    entry[h] = none; recovered = 1 }
}

init {
  byte r, s;
  atomic {
    owner[1] = 1; owner[2] = 2;
    for (r : 0 .. ROUNDS - 1) { run coordinator(r); for (s : 0 .. 1 + THREE) { run participant(r, s) } };
    if :: EXPIRY -> value[1] = 1; truth[1] = 1; ttl[1] = 1; truthTtl[1] = 1; run expiry() :: else fi;
    if :: SINGLE -> if :: run single(0) :: run single(1) fi :: else fi;
    if :: READER -> run reader() :: else fi;
    if :: ELECTION -> run election() :: else fi;
    if :: MERGE -> run merge() :: else fi;
    if :: BACKUP -> for (s : 0 .. 1 + (THREE || MERGE)) { run backup(s) } :: else fi;
    if :: RECOVERY -> run recovery() :: else fi
  };
  timeout;
  d_step {
    compareAll();
    assert(!lock[0] && !lock[1] && !lock[2] && !decision[0] && !decision[1]);
    assert(!NO_COMMIT_ALLOWED || applied[0] + applied[1] < ROUNDS)
  }
}

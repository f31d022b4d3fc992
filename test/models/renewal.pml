/*
 * A lease renewal that passes a held slot without a log entry (rule L2), against expiry, a
 * transaction that revokes the lease, and elections. See src/shard/expiry/leases/unlogged-renewals.ts.
 *
 * The model has no clock. A timer that was started before the client sent its renewal is "old", and
 * may fire at any moment. A later timer outlasts the promised TTL, so it never fires here. An
 * acknowledged renewal must therefore never coincide with an expiry.
 *
 * Each of these switches removes one safeguard, and must give a violation:
 * NO_RESTART, NO_SUBMITTED_CHECK, NO_TERM_CHECK, NO_READ_INDEX, NO_FOOTPRINT.
 */
#define TERMS 3

byte term;              /* Each term has its own leader. Earlier leaders may not know of later ones. */
bool hasOldTimer[TERMS];
bool isSubmitted[TERMS];
bool seesGone[TERMS], seesLock[TERMS];  /* The applied state of each leader. */
bool isExpired, isRemoved, isLocked;    /* The committed state. */
bool isRevokeAcknowledged, isSent, isAcknowledged;

inline applyLog(n) {
  seesGone[n] = isExpired || isRemoved;
  seesLock[n] = isLocked
}

active [TERMS] proctype leader() {
  atomic { _pid == 0 || (term == _pid - 1) -> term = (_pid > term -> _pid : term); hasOldTimer[_pid] = !isSent }
end:
  do
  :: atomic { hasOldTimer[_pid] -> isSubmitted[_pid] = true }
  /* An entry that a successor commits counts as committed just before that election. */
  :: atomic { isSubmitted[_pid] && term == _pid && !isLocked -> isExpired = true; assert(!isAcknowledged) }
  /* The expiry is answered, with or without an effect. */
  :: atomic { isSubmitted[_pid] -> isSubmitted[_pid] = false }
  :: atomic { applyLog(_pid) }
  od
}

active proctype revocation() {
  isLocked = true;
  if
  :: isRevokeAcknowledged = true; atomic { isRemoved = true; isLocked = false }
  :: isLocked = false
  fi
}

active proctype renewal() {
  byte n;
  bool wasRevoked;
  atomic { isSent = true; wasRevoked = isRevokeAcknowledged }
  select(n : 0 .. 2);
  atomic {
    n <= term;
#if !NO_SUBMITTED_CHECK
    if :: isSubmitted[n] -> goto refused :: else fi;
#endif
#if !NO_RESTART
    hasOldTimer[n] = false
#endif
  }
#if !NO_TERM_CHECK
  if :: term != n -> goto refused :: else fi;
#endif
#if !NO_READ_INDEX
  atomic { applyLog(n) }
#endif
  atomic {
#if !NO_FOOTPRINT
    if :: seesLock[n] -> goto refused :: else fi;
#endif
    if :: seesGone[n] -> goto refused :: else fi
  }
  atomic { isAcknowledged = true; assert(!isExpired && !wasRevoked) }
refused:
  skip
}

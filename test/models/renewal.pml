/*
 * A lease renewal that passes a held slot without a log entry (rule L2), against expiry, checkpoints
 * (D567, D568), a transaction that revokes the lease, and elections. See src/shard/expiry/leases/.
 *
 * The model has no clock. A timer that was started before the client sent its renewal is "old", and
 * may fire at any moment. So is a timer that resumes from the checkpoint of an old one. Any other timer
 * outlasts the promised TTL, so it never fires here, and its checkpoints are omitted. An acknowledged
 * renewal must therefore never coincide with an expiry.
 *
 * Each switch NO_... removes one safeguard, and must give a violation.
 */
#define TERMS 3

byte term;              /* Each term has its own leader. Earlier leaders may not know of later ones. */
bool hasOldTimer[TERMS];
bool isSubmitted[TERMS], isCheckpointSubmitted[TERMS];
bool isRenewing[TERMS], hasSteppedDown[TERMS];
bool seesGone[TERMS], seesLock[TERMS], seesCheckpoint[TERMS];  /* The applied state of each replica. */
bool isCaughtUp[TERMS];                                        /* It has applied an entry of its own term. */
bool isExpired, isRemoved, isLocked, hasCheckpoint;            /* The committed state. */
bool isRevokeAcknowledged, isSent, isAcknowledged;

inline applyLog(n) {
  seesGone[n] = isExpired || isRemoved;
  seesLock[n] = isLocked;
  seesCheckpoint[n] = hasCheckpoint;
  isCaughtUp[n] = term >= n
}

/* A deposed leader commits nothing, so only its applied state still matters. */
#define leads (term == _pid)

active [TERMS] proctype leader() {
end:
  do
  :: d_step { term + 1 == _pid -> term = _pid }
  :: d_step { leads && !isSent -> hasOldTimer[_pid] = true }
  :: d_step { leads && hasOldTimer[_pid] -> isSubmitted[_pid] = true }
  /* An entry that a successor commits counts as committed just before that election. */
  :: d_step { leads && isSubmitted[_pid] && !isLocked -> isExpired = true; assert(!isAcknowledged) }
  /* The expiry is answered, with or without an effect. */
  :: d_step { isSubmitted[_pid] -> isSubmitted[_pid] = false }
  :: d_step { applyLog(_pid) }
#if CHECKPOINTS
  :: d_step { leads && hasOldTimer[_pid] -> isCheckpointSubmitted[_pid] = true }
  :: d_step { leads && isCheckpointSubmitted[_pid] -> hasCheckpoint = true }
  /* A leader learns the outcome by applying its log. After its term, the outcome may stay unknown. */
  :: d_step { isCheckpointSubmitted[_pid] -> isCheckpointSubmitted[_pid] = false;
       if :: leads -> applyLog(_pid) :: else -> hasSteppedDown[_pid] = true fi }
  /* A timer resumes from a checkpoint. That can happen at any time, as when a frozen slot serves again. */
  :: d_step { leads && seesCheckpoint[_pid] && (isCaughtUp[_pid] || NO_CATCH_UP) && (!isRenewing[_pid] || NO_SUSPENSION) ->
       hasOldTimer[_pid] = true }
#endif
  od
}

/* Checkpoints ignore locks, so their search omits the transaction, which keeps it small. */
#if !CHECKPOINTS
active proctype revocation() {
  isLocked = true;
  if
  :: isRevokeAcknowledged = true; atomic { isRemoved = true; isLocked = false }
  :: isLocked = false
  fi
}
#endif

active proctype renewal() {
  byte n;
  bool wasRevoked, isDeposed;
  atomic { isSent = true; wasRevoked = isRevokeAcknowledged; select(n : 0 .. 2) }
  atomic {
    n <= term;
#if !NO_SUBMITTED_CHECK
    if :: isSubmitted[n] -> goto refused :: else fi;
#endif
#if !NO_RESTART
    hasOldTimer[n] = false;
#endif
    isRenewing[n] = true
  }
  isDeposed = term != n;
#if !NO_READ_INDEX
  atomic { applyLog(n) }
#endif
#if !NO_CHECKPOINT_WAIT
  !isCheckpointSubmitted[n];
#endif
#if !NO_CLEARING
  if
  :: seesCheckpoint[n] ->
    if
    :: atomic { term == n -> hasCheckpoint = false; applyLog(n) }
    /* The clearing entry fails or has an unknown outcome, with or without an effect. */
    :: atomic { term == n -> hasCheckpoint = false; goto refused }
    :: if :: NO_CLEARING_OUTCOME :: else -> goto refused fi
    fi
  :: else
  fi;
#endif
#if !NO_TERM_CHECK
  /* The read index has confirmed the term. A later election may go unnoticed. */
  if :: isDeposed || hasSteppedDown[n] -> goto refused :: else fi;
#endif
  atomic {
#if !NO_FOOTPRINT
    if :: seesLock[n] -> goto refused :: else fi;
#endif
    if :: seesGone[n] -> goto refused :: else fi
  }
  atomic { isAcknowledged = true; assert(!isExpired && !wasRevoked) }
refused:
  isRenewing[n] = false
}

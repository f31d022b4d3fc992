/*
 * FLUSHALL behind fences (rules D291 and D292), while clients move one old element between keys.
 * See src/resp/store/flush-fences.ts. Key 0 is on shard 0. Keys 1 and 2 share a slot of shard 1, which
 * is emptied key by key. A fence can be lost at any moment, to an election or a timeout.
 *
 * Each of these switches removes one safeguard, and must give a violation:
 * NO_DRAIN, NO_OVERLAP, NO_HELD_CHECK, NO_JOB_FENCE.
 */
bool has[3];
bool isFenced[2], isLocked[2];
bool isAcknowledged;

/* Moves the element between keys 0 and 1. Either shard may coordinate. */
active proctype rounds() {
  bit source, coordinator;
end:
  do
  :: atomic {
       if :: has[0] -> source = 0 :: has[1] -> source = 1 fi;
       if :: coordinator = 0 :: coordinator = 1 fi
     }
     if
     :: atomic { !isFenced[1 - coordinator] && has[source] -> isLocked[1 - coordinator] = true }
        if
        :: atomic { !isFenced[coordinator] && has[source] -> has[coordinator] = (coordinator != source) }
           atomic { has[1 - coordinator] = (coordinator == source); isLocked[1 - coordinator] = false }
        :: isLocked[1 - coordinator] = false
        fi
     :: skip
     fi
  od
}

#if NO_JOB_FENCE
#define mayCommit (!isLocked[1])
#else
#define mayCommit (!isLocked[1] && !isFenced[1])
#endif

active proctype jobs() {
end:
  do
  :: atomic { mayCommit && has[1] != has[2] -> has[1] = !has[1]; has[2] = !has[2] }
  od
}

active proctype faults() {
end:
  do
  :: isFenced[0] = false
  :: isFenced[1] = false
  :: assert(!(isAcknowledged && (has[0] || has[1] || has[2])))
  od
}

inline fence(shard) {
  isFenced[shard] = true;
#if !NO_DRAIN
  !isLocked[shard]
#endif
}

/* A scan does not find a key that a prepared round has yet to create. A delete waits for the lock. */
inline remove(key, shard) {
  if
  :: has[key] -> atomic { !isLocked[shard] -> has[key] = false }
  :: else
  fi
}

inline release(shard) {
  atomic { hasHeld = hasHeld && isFenced[shard]; isFenced[shard] = false }
}

active proctype flush() {
  bool hasHeld = true;
  has[0] = true;
  fence(0);
#if NO_OVERLAP
  remove(0, 0);
  release(0);
  fence(1);
#else
  fence(1);
  remove(0, 0);
#endif
  remove(1, 1);
  remove(2, 1);
#if !NO_OVERLAP
  release(0);
#endif
  release(1);
#if NO_HELD_CHECK
  hasHeld = true;
#endif
  isAcknowledged = hasHeld
}

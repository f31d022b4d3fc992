/*
 * The local reads of docs/internals/two-phase-commit.md: a round reads a key and then one of its elements from a
 * follower, and reserves the key only afterwards.
 *
 * The model ends where commit.pml begins. It shows that a round acts only on values that the leader would have
 * returned for that reservation. To act is to prepare, or to fail a job without a prepare, as a read limit does.
 * The follower may lag by any number of entries, because safety must not depend on its read index.
 *
 * `truth` is the specification: the key's value in a single store, or 0 if it is absent.
 */
#define leader versions[last]
#define follower versions[published]
#define isWriting (written != published)
#define mayWrite (!leader.locked && !reserved)
/* The engine holds a batch before the follower publishes its state, and holds anything during a restore. */
#define stored (restoring -> 9 : (versions[written].moved -> 0 : versions[written].value))
#define isExact (follower.change == number && !follower.moved && (NO_WRITE_CHECK || !isWriting) && \
  (NO_RESTORE_CHECK || !restoring && loads == loadsBefore))
#define visible(v) ((v == 1 && wasDue) -> 0 : v) /* Only the first value has a TTL. */

typedef Version { byte change, value = 1; bit locked, moved };
Version versions[8];
byte last, written, published, loads, truth = 1;
bit restoring, reserved, due, expiryLogged;

inline append() {
  versions[last + 1].change = leader.change; versions[last + 1].value = leader.value;
  versions[last + 1].locked = leader.locked; versions[last + 1].moved = leader.moved;
  last++
}

/* A write to a key that has moved to a pin leaves the change number of its old slot as it is. */
inline store(v) { leader.value = v; leader.change = leader.change + !leader.moved }

active proctype replica() {
end: do
  :: d_step { !restoring && written < last -> written++ }
  :: d_step { !restoring && isWriting -> published = written }
  :: d_step { SNAPSHOT && !restoring && !isWriting && loads == 0 -> restoring = 1 }
  :: d_step { restoring -> written = last; published = last; loads++; restoring = 0 }
  od
}

active proctype single() {
end: d_step { SINGLE && mayWrite -> append(); store(2); truth = 2 }
}

/* Another coordinator prepares here, commits on its own shard, and finishes here. */
active proctype rival() {
end: d_step { RIVAL && mayWrite -> append(); leader.locked = 1 };
  truth = 3;
  d_step { append(); store(3); leader.locked = 0 }
}

active proctype expiry() {
end: d_step { EXPIRY -> due = 1 };
endSweep: d_step { mayWrite && leader.value == 1 -> append(); store(0); truth = 0 }
}

/* The key moves to a pin or another shard, and may come back. In the worst case, neither step takes a change number. */
active proctype move() {
  byte before;
end: d_step { MOVE && mayWrite -> append(); leader.moved = 1; before = leader.value };
endBack: d_step { mayWrite && leader.value == before -> append(); leader.moved = 0 }
}

active proctype coordinator() {
  byte number, key, element, loadsBefore, layout, attempts;
  bit wasDue, needsLeader;
again: skip;
  d_step { attempts++; assert(attempts <= 2); reserved = 0; wasDue = due; loadsBefore = loads };
  if :: attempts == 1 || NO_FALLBACK :: else -> goto atLeader fi;
  if
  :: d_step { !follower.locked && !follower.moved -> number = follower.change; layout = published }
  :: follower.locked || follower.moved -> goto atLeader
  fi;
#define hasMoved(n) (layout < n && n <= published && versions[n].moved)
#define isSameLayout (NO_LAYOUT_CHECK || !(hasMoved(1) || hasMoved(2) || hasMoved(3) || hasMoved(4) || hasMoved(5)))
  key = stored;
  if :: isExact && isSameLayout :: else -> goto atLeader fi;
  element = stored;
  needsLeader = !(isExact && isSameLayout); /* The leader is asked only after the reservation. */
  /* The execution may end early, for example at a limit. */
  if :: skip :: NO_SILENT_SETBACK && !needsLeader -> goto act :: !NO_FALLBACK -> goto again fi;
  d_step { !leader.locked || NO_LOCK_WAIT -> reserved = 1; expiryLogged = due && !NO_EXPIRY_LOG };
  if
  :: (NO_CHANGE || leader.change == number) && (NO_SLOT_CHECK || !leader.moved) ->
    if :: needsLeader -> element = leader.value :: else -> assert(!NO_SUCCESS_ALLOWED) fi;
    goto act
  :: else -> goto again
  fi;
atLeader: skip;
  d_step { !leader.locked -> reserved = 1; expiryLogged = due; key = leader.value; element = key };
act: skip;
  d_step { assert(key == truth && element == truth); assert(visible(key) == key || expiryLogged); reserved = 0 }
}

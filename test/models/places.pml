/*
 * Wound-wait with places (rules D810 and D812). See src/shard/transactions/participant/places.ts.
 * Coordinator 0 has one job, which needs both slots. Coordinators 1 and 2 each run a series of later
 * jobs on one slot. A round that cannot take a slot may be refused at any moment, which stands for a
 * lock of any length. No timer ends a wait, so a cycle of waits would be an invalid end state.
 *
 * AHEAD puts the clock of coordinator 0 ahead. WIDE lets coordinator 2 use both slots, in the opposite
 * order. EXPIRY lets places vanish at any moment, which may cost fairness, but nothing else.
 *
 * Each of these switches removes one safeguard, and must give a violation: NO_PLACES, NO_KEEPING (a place
 * ends when its slot is granted), NO_SENIORITY, NO_ORDER (a place also holds back older rounds).
 */
#define NONE 3
#define JOBS 4
#define PLACE(c, s) place[2 * (c) + (s)]
#define OLDER(a, b) (age[a] < age[b] || (age[a] == age[b] && (a) < (b)))
#define BARS(c, s) ((c) != me && PLACE(c, s) && (NO_ORDER || OLDER(c, me)))
#define MAY_TAKE(s) (!isLocked[s] && !BARS(0, s) && !BARS(1, s) && !BARS(2, s) && \
  (holder[s] == NONE || OLDER(me, holder[s])))
#define NEEDS(s) (me == 0 || me == (s) + 1 || (WIDE && me == 2))

byte holder[2] = NONE;
bool isLocked[2], place[6];
byte age[4];
/* The slots at which coordinator 0 has been refused, and the later jobs that have locked them since. */
bool wasRefused[2];
byte overtakes;
bool isDone;

inline release() {
  for (s : 0 .. 1) { if :: holder[s] == me -> holder[s] = NONE :: else fi }
}

inline reserve(slot) {
  if
  :: !NEEDS(slot)
  :: atomic {
       NEEDS(slot) && MAY_TAKE(slot) -> holder[slot] = me;
       if :: NO_KEEPING -> PLACE(me, slot) = false :: else fi
     }
  :: atomic {
       NEEDS(slot) && !MAY_TAKE(slot) -> PLACE(me, slot) = !NO_PLACES;
       if
       :: me == 0 -> wasRefused[slot] = true; age[0] = (NO_SENIORITY -> age[0] : 0)
       :: else
       fi;
       release()
     }
     /* The probe waits for the job's turn. */
     MAY_TAKE(slot) -> goto round
  fi
}

active [3] proctype coordinator() {
  byte me = _pid, jobs, s;
job:
  age[me] = (me == 0 -> (AHEAD -> 99 : 1) : 2 + jobs);
round:
  reserve(me / 2);
  reserve(1 - me / 2);
  atomic {
    if
    :: (NEEDS(0) && holder[0] != me) || (NEEDS(1) && holder[1] != me) -> release(); goto round
    :: else
    fi;
    for (s : 0 .. 1) {
      if
      :: NEEDS(s) ->
         assert(!isLocked[s]);
         isLocked[s] = true;
         PLACE(me, s) = false;
         if :: me != 0 && wasRefused[s] && !isDone -> overtakes++ :: else fi
      :: else
      fi
    }
    isDone = isDone || me == 0;
    /* Only a round that held a slot at the refusal may still lock it. */
    assert(EXPIRY || overtakes <= 2)
  }
  atomic {
    for (s : 0 .. 1) { if :: NEEDS(s) -> isLocked[s] = false :: else fi }
    release();
    jobs++
  }
  if :: me != 0 && jobs < JOBS -> goto job :: else fi
}

active proctype expiry() {
end:
  do
  :: atomic { EXPIRY && (PLACE(0, 0) || PLACE(0, 1)) -> PLACE(0, 0) = false; PLACE(0, 1) = false }
  :: atomic { EXPIRY && (PLACE(2, 0) || PLACE(2, 1)) -> PLACE(2, 0) = false; PLACE(2, 1) = false }
  od
}

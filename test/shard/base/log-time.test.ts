import { expect } from 'chai';
import { findClockRange } from '../../../src/group/clock-range.js';
import { LogTime } from '../../../src/shard/base/log-time.js';
import { TimeScale } from '../../../src/shard/base/time-scale.js';
import { ManualClock } from '../../support/manual-clock.js';

const hourMs = 3_600_000;

/** A replica of a shard with three voters. Its manual clock is the true time. */
class Voter {
  readonly clock = new ManualClock();
  readonly logged: string[] = [];
  readonly time = new LogTime(this.clock, (_level, _fields, message) => this.logged.push(message));
  /** The offset of each voter's clock, or undefined if the voter is down. */
  offsetsMs: (number | undefined)[] = [0, 0, 0];

  lead(appliedMs = 0): void {
    this.time.startLeading(appliedMs, () =>
      findClockRange(
        this.offsetsMs.map((ms) => (ms === undefined ? ms : this.clock.wallMs() + ms)),
      ),
    );
  }

  pass(seconds: number): void {
    for (let n = 0; n < seconds; n++) this.clock.jump(1000);
  }

  /** The deviation of the log time and of the wall-clock estimate from the true time. */
  get errors(): { logMs: number; wallMs: number } {
    const { logMs, wallMs } = this.time.read(0);
    return { logMs: logMs - this.clock.wallMs(), wallMs: wallMs - this.clock.wallMs() };
  }
}

const none = { logMs: 0, wallMs: 0 };

describe("the time range derived from the voters' clocks", () => {
  it('D70: widens when a voter is unreachable, and is unbounded if a majority is unreachable', () => {
    const down = undefined;
    for (const [readings, earliestMs, latestMs] of [
      [[7], 7, 7],
      [[9, 1, 5], 5, 5],
      [[9, down, 5], 5, 9],
      [[9, 9, 5, down, down], 5, 9],
      [[9, down, down], -Infinity, Infinity],
    ] as const)
      expect(findClockRange(readings), readings.join()).to.deep.equal({ earliestMs, latestMs });
  });
});

describe("a leader's log time (the clock that it stamps on log entries)", () => {
  it("D22: starts at the last logged time or the voters' clock time, whichever is later", () => {
    for (const aheadMs of [-5000, 5000]) {
      const voter = new Voter();
      voter.lead(voter.clock.wallMs() + aheadMs);
      expect(voter.errors).to.deep.equal({ logMs: Math.max(0, aheadMs), wallMs: 0 });
    }
  });

  it('D22: jumps forward to the later log time of an imported slot', () => {
    const voter = new Voter();
    voter.lead();
    const laterMs = voter.clock.wallMs() + 90_000;
    expect(voter.time.now(laterMs)).to.equal(laterMs);
    voter.clock.jump(100.7);
    expect(voter.time.now(laterMs)).to.equal(laterMs + 95);
  });

  for (const wrongMs of [hourMs, -hourMs])
    it(`D70: ignores one clock that is off by ${wrongMs} ms while another voter is down`, () => {
      const voter = new Voter();
      const appliedMs = voter.clock.wallMs();
      voter.time.observeAppliedTime(appliedMs);
      voter.pass(600);
      voter.offsetsMs = [wrongMs, 0, undefined];
      voter.lead(appliedMs);
      expect(voter.errors, 'at the election').to.deep.equal(none);
      voter.pass(10);
      expect(voter.errors, 'while it leads').to.deep.equal(none);
    });

  it("D70: continues from the last logged time if no other voter's clock is reachable, and uses the leader's clock only for an empty log", () => {
    const voter = new Voter();
    voter.offsetsMs = [hourMs, undefined, undefined];
    voter.lead(voter.clock.wallMs() - 500);
    expect(voter.errors.logMs).to.equal(-500);
    voter.lead(0);
    expect(voter.errors).to.deep.equal(none);
  });

  it('D70: follows clock corrections during the term, so that the next election causes no jump', () => {
    const voter = new Voter();
    voter.offsetsMs = [-120_000, -120_000, -120_000];
    voter.lead();
    voter.offsetsMs = [0, 0, -120_000];
    voter.pass(3);
    expect(voter.errors).to.deep.equal(none);
    expect(voter.logged).to.have.length(1);
    expect(voter.logged[0]).to.include('log time steps forward');
  });

  it("D70: does not jump forward if the voters' clocks are ahead for only two consecutive checks", () => {
    const voter = new Voter();
    voter.lead();
    for (const ms of [hourMs, 0, hourMs, 0]) {
      voter.offsetsMs = [ms, ms, ms];
      voter.pass(2);
    }
    expect(voter.errors).to.deep.equal(none);
  });

  it('D71: runs 5 % slower after fast clocks are corrected, until they catch up', () => {
    const voter = new Voter();
    voter.offsetsMs = [60_000, 60_000, 0];
    voter.lead();
    voter.offsetsMs = [0, 0, 0];
    voter.pass(1);
    expect(voter.errors).to.deep.equal({ logMs: 60_000, wallMs: 0 });
    expect(voter.logged[0]).to.include('log time is ahead');
    voter.pass(600);
    expect(voter.errors.logMs).to.equal(30_000);
    voter.pass(700);
    expect(voter.errors).to.deep.equal(none);
  });

  it('D71: includes the time that the shard was idle before an election', () => {
    const voter = new Voter();
    const appliedMs = voter.clock.wallMs() + hourMs;
    voter.time.observeAppliedTime(appliedMs);
    voter.pass(600);
    voter.lead(appliedMs);
    expect(voter.errors).to.deep.equal({ logMs: hourMs - 30_000, wallMs: 0 });
  });

  it('logs a message if an election moves the time forward by more than a day', () => {
    for (const [hours, lines] of [
      [24, 0],
      [25, 1],
    ] as const) {
      const voter = new Voter();
      voter.lead(voter.clock.wallMs() - hours * hourMs);
      expect(voter.logged).to.have.length(lines);
    }
  });

  it('leaves no timer running after leadership ends', () => {
    const voter = new Voter();
    voter.lead();
    voter.lead();
    voter.time.stop();
    expect(voter.clock.timersSet).to.equal(0);
  });
});

describe("the conversion between wall-clock time and log time (the clock replicated in a shard's log)", () => {
  const scale = new TimeScale(1000, 1050);

  it('D71: makes a key expire at most 1 ms late and never early, and converts the expiry time back to within 1 ms', () => {
    for (let wallMs = 1001; wallMs < 3000; wallMs++) {
      const logMs = scale.toLogExpiry(wallMs);
      expect(scale.toLogTime(wallMs - 1)).to.be.below(logMs);
      expect(scale.toLogTime(wallMs + 1)).to.be.at.least(logMs);
      expect(scale.toWallExpiry(logMs)).to.be.within(wallMs, wallMs + 1);
      expect(scale.toLogExpiry(scale.toWallExpiry(logMs))).to.equal(logMs);
    }
  });

  it('preserves "no expiry" and the maximum expiry time', () => {
    for (const ms of [0, Number.MAX_SAFE_INTEGER])
      expect([scale.toLogExpiry(ms), scale.toWallExpiry(ms)]).to.deep.equal([ms, ms]);
  });
});

import { expect } from 'chai';
import { SuspendAwareClock } from '../../src/runtime/steady-time.js';

/** Simulates a machine whose clocks the test advances manually. */
class Machine {
  running = 5000;
  wall = 1_000_000;
  up = 90_000;
  looks = 0;
  readonly time = new SuspendAwareClock({
    runningMs: () => this.running,
    wallMs: () => this.wall,
    uptimeMs: () => {
      this.looks++;
      return Math.floor(this.up / 10) * 10;
    },
  });

  pass(ms: number): void {
    this.running += ms;
    this.suspend(ms);
  }

  suspend(ms: number): void {
    this.wall += ms;
    this.up += ms;
  }
}

describe('the suspend-aware monotonic clock', () => {
  it('R33: includes the time while the machine was suspended', () => {
    const machine = new Machine();
    const { time } = machine;
    const start = time.nowMs();
    machine.pass(7);
    machine.suspend(12_345);
    expect(time.nowMs() - start).to.be.closeTo(12_352, 10);
    machine.pass(1000);
    machine.suspend(500);
    expect(time.nowMs() - start).to.be.closeTo(13_852, 10);
  });

  it('does not follow a change of the wall clock, and still detects a suspend that coincides with one', () => {
    const machine = new Machine();
    const { time } = machine;
    const start = time.nowMs();
    for (const jump of [3_600_000, -7_200_000]) {
      machine.wall += jump;
      expect(time.nowMs() - start).to.equal(0);
    }
    machine.suspend(5000);
    machine.wall -= 5000;
    machine.pass(100);
    expect(time.nowMs() - start).to.be.closeTo(5100, 10);
  });

  it('never goes back, is exact without a suspend, and reads the uptime at most ten times a second', () => {
    const machine = new Machine();
    const { time } = machine;
    const start = time.nowMs();
    machine.looks = 0;
    for (let ms = 1; ms <= 1000; ms++) {
      machine.pass(1);
      expect(time.nowMs() - start).to.equal(ms);
    }
    expect(machine.looks).to.be.at.most(10);
  });
});

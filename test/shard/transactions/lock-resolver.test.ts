import { expect } from 'chai';
import { TextJob } from './text-jobs.js';
import { keyOn, World } from './world.js';

describe('a participant without a decision', () => {
  let world: World;
  const keys = [keyOn(1), keyOn(2), keyOn(3)];
  const isLocked = (): boolean => world.leader(2).machine.locks.size > 0;

  beforeEach(async () => {
    world = await World.start();
  });

  afterEach(() => world.close());

  it('T4: keeps its lock while the coordinator does not answer', async () => {
    const finishes = world.link.hold('finish', 2);
    world.link.transmit = (call) => {
      if (call.name === 'status') call.drop();
      else call.deliver();
    };
    await world.run(TextJob.setAll(keys, 'v'));
    await world.pass(1000);
    expect(world.link.history.filter((call) => call === 'status 1').length).to.be.within(4, 5);
    finishes.release();
    expect(await world.finalValues(keys)).to.deep.equal(['v', 'v', 'v']);
  });

  it('T4: learns of an abort whose finish was lost, also as a new leader, and logs it', async () => {
    world.link.hold('finish');
    world.link.hold('prepare', 3);
    const statuses = world.link.hold('status');
    world.submit(TextJob.setAll(keys, 'v'));
    await world.until('the lock', isLocked);
    await world.elect(1, 3);
    await world.elect(2, 3);
    statuses.stop();
    expect(await world.finalValues(keys)).to.deep.equal([undefined, undefined, undefined]);
    expect(world.logged.filter((line) => line.includes('had not sent'))).to.have.length(1);
    expect(world.logged.filter((line) => line.startsWith('warn'))).to.deep.equal([]);
    const calls = world.link.history.length;
    await world.pass(500);
    expect(world.link.history).to.have.length(calls);
  });
});

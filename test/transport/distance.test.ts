import { expect } from 'chai';
import { nodeId } from '../../raft/index.js';
import { listDistanceWarnings } from '../../src/node/distance-warnings.js';
import { BaseRoundTrip, computeDistanceMs } from '../../src/transport/distance.js';

describe('the distance to other nodes', () => {
  it('ignores slow pings until they have lasted a minute', () => {
    const base = new BaseRoundTrip();
    const ping = (count: number, ms: number): number => {
      for (let n = 0; n < count; n++) base.add(ms);
      return base.ms;
    };
    expect([ping(9, 900), ping(9, 1), ping(119, 150), ping(1, 150), ping(1, 40)]).to.eql([
      0, 1, 1, 150, 40,
    ]);
  });

  it('does not take the scattered pings of an overloaded node for distance', () => {
    const base = new BaseRoundTrip();
    for (let n = 0; n < 500; n++) base.add(25 + ((n * 37) % 100));
    expect(base.ms).to.equal(0);
  });

  it('is 0 on a local network, and bounded on any other', () => {
    expect([[], [1, 19], [10, 150], [5000]].map(computeDistanceMs)).to.eql([0, 0, 150, 400]);
  });

  it('causes a warning if two round trips exceed the election timeout', () => {
    const warn = (electionTicks: number, ...roundTrips: number[]): readonly string[] =>
      listDistanceWarnings(
        roundTrips.map((baseRoundTripMs, n) => ({
          node: nodeId(n + 2),
          connected: true,
          baseRoundTripMs,
        })),
        { tickMs: 25, electionTicks },
      );
    expect([warn(16, 10, 150), warn(60, 250, 300)]).to.eql([[], []]);
    expect(warn(16, 250, 300)).to.eql([
      'a round trip to node 3 takes 300 ms, which is too long for the election timeout of 400 ms: ' +
        'start all nodes with --election-ticks 60',
    ]);
  });
});

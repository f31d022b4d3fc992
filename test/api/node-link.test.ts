import { expect } from 'chai';
import type { RpcForwarder } from '../../src/router/forwarding/forwarder.js';
import { NodeLink } from '../../src/router/forwarding/node-link.js';
import { toKvError } from '../../src/wire/status.js';
import { ManualClock } from '../support/manual-clock.js';

/** Simulates a partitioned node: no reply arrives, and the connection reports no error. */
const silence: Pick<RpcForwarder, 'forward'> = {
  forward: () => undefined,
};

describe('an RPC to another node', () => {
  it('R79: times out early on an unresponsive node, so that the caller can try another one', async () => {
    const clock = new ManualClock();
    const link = new NodeLink(silence, clock);
    const asked = link.changeCluster({ node: 9, address: '10.0.0.9:7400' }, { command: '{}' }).then(
      () => undefined,
      (error: unknown) => toKvError(error),
    );
    clock.jump(2_000);
    const error = await asked;
    expect(error?.code).to.equal('KV_DEADLINE');
    expect(error?.outcome).to.equal('unknown');
    expect(clock.timersSet).to.equal(0);
  });
});

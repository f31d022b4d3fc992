import { expect } from 'chai';
import { Connections } from '../../../src/client/connections.js';
import { callUnary } from '../../../src/client/unary-call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { withCluster } from '../support/fixture.js';

describe('a node that receives a stop signal', function () {
  this.timeout(120_000);

  it('exits even while it waits for a cluster change that cannot commit', () =>
    withCluster({ nodes: 3, hasFreshProcesses: true }, async ({ cluster }) => {
      const [last, ...others] = cluster.nodes;
      if (last === undefined) throw new Error('three nodes');
      for (const { node } of others) await cluster.kill(node);
      const connections = new Connections();
      const options = { endpoint: last.clientAddress, deadline: Date.now() + 100_000 };
      const request = { command: JSON.stringify({ kind: 'drain', node: 2 }), ifVersion: 0 };
      const change = callUnary(connections, rpc.changeCluster, request, options).catch(String);
      // The node handles the RPCs of one connection in order, so this reply proves that the change
      // has started.
      await callUnary(connections, rpc.status, {}, options);
      const pid = cluster.pid(last.node) ?? 0;
      process.kill(pid, 'SIGTERM');
      await cluster.waitFor('its end', 30_000, () => Promise.resolve(!isRunning(pid)));
      expect(await change).to.be.a('string');
      connections.close();
    }));
});

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

import { expect } from 'chai';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { NodeLink } from '../../src/router/forwarding/node-link.js';
import { toKvError } from '../../src/wire/status.js';
import type { UnaryMethod } from '../../src/router/calls/unary.js';
import { Connections } from '../../src/client/connections.js';
import { rpc } from '../../src/wire/rpc.js';
import { PipelineSender } from '../../src/client/batching/senders.js';
import { callUnary } from '../../src/client/unary-call.js';
import type { KvError } from '../../src/runtime/errors.js';
import { systemClock } from '../../src/runtime/clock.js';
import { endpointKinds, openPort } from './client-port.js';

const key = Buffer.from('k');

for (const kind of endpointKinds)
  describe(`a node that checks which cluster a request is meant for (${kind} gRPC endpoint)`, () => {
    /**
     * Sends each kind of RPC as a client of `cluster`. Returns the results and the number of RPCs
     * executed.
     */
    const asked = async (
      cluster: string,
    ): Promise<{ readonly codes: readonly string[]; readonly carriedOut: number }> => {
      let carriedOut = 0;
      const get: UnaryMethod = (_request, _call, done) => {
        carriedOut += 1;
        done(undefined, new Uint8Array());
      };
      const port = await openPort({
        kind,
        cluster: () => 'dev/2',
        unaryMethods: new Map([[rpc.get.path, get]]),
        streamMethods: {
          async pipeline(requests, sink) {
            for await (const { id = 0 } of requests) {
              carriedOut += 1;
              await sink.send({ id });
            }
          },
        },
      });
      const endpoint = `127.0.0.1:${port.port}`;
      const connections = new Connections(() => cluster);
      const deadline = Date.now() + 20_000;
      const outcome = (call: Promise<unknown>): Promise<string> =>
        call.then(
          () => 'ok',
          (error: unknown) => toKvError(error).code,
        );
      const batch = new Promise((resolve, reject) => {
        const sent = { endpoint, deadline, request: { operations: [], timeoutMs: 10_000 } };
        new PipelineSender(connections).send(sent, (error: KvError | undefined, reply) => {
          if (error === undefined) resolve(reply);
          else reject(error);
        });
      });
      const codes = await Promise.all([
        outcome(callUnary(connections, rpc.get, { key }, { endpoint, deadline })),
        outcome(callUnary(connections, rpc.status, {}, { endpoint, deadline })),
        outcome(batch),
      ]);
      const forwarder = new Forwarder(systemClock, { clusterId: '', identity: cluster });
      const ofNode = await outcome(
        new NodeLink(forwarder, systemClock).call({ node: 5, address: endpoint }, rpc.status, {}),
      );
      forwarder.close();
      connections.close();
      await port.close();
      return { codes: [...codes, ofNode], carriedOut };
    };

    it('rejects client and node requests addressed to a different cluster with the same name', async () => {
      const { codes, carriedOut } = await asked('dev/1');
      // A forwarding node sees this error as an unreachable leader.
      const wrong = 'KV_WRONG_CLUSTER';
      expect(codes).to.deep.equal([wrong, wrong, wrong, 'KV_UNAVAILABLE']);
      expect(carriedOut).to.equal(0);
    });

    it('answers requests that name this cluster or none', async () => {
      for (const cluster of ['dev/2', '']) {
        const { codes, carriedOut } = await asked(cluster);
        expect(codes, cluster).to.deep.equal(['ok', 'ok', 'ok', 'ok']);
        expect(carriedOut).to.equal(2);
      }
    });
  });

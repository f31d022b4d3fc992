/** Tests graceful shutdown: a node answers every batch that it has started. */
import { once } from 'node:events';
import type { ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import { StoppablePipelines } from '../../src/api/grpc/stoppable-pipelines.js';
import { rpc } from '../../src/wire/rpc.js';
import { statusToError } from '../../src/wire/status.js';
import { ManualClock } from '../support/manual-clock.js';
import {
  connectTo,
  endpointKinds,
  framed,
  openPort,
  RawCall,
  waitUntil,
  type TestPort,
} from './client-port.js';

const batchOf = (id: number): Buffer => framed(rpc.pipeline.request.encode({ id }));
const replyBytes = 7;
const graceMs = 1000;

for (const kind of endpointKinds)
  describe(`a stream of batches (Pipeline RPC) on the ${kind} endpoint during graceful shutdown`, () => {
    let port: TestPort;
    let clock: ManualClock;
    let session: ClientHttp2Session;
    let pipelines: StoppablePipelines;
    let call: RawCall;
    /** One callback per started batch, which completes that batch. */
    let begun: (() => void)[];

    beforeEach(async () => {
      [clock, begun] = [new ManualClock(), []];
      pipelines = new StoppablePipelines(async (requests, sink) => {
        const work: Promise<void>[] = [];
        for await (const { id = 0 } of requests)
          work.push(
            new Promise<void>((resolve) => begun.push(resolve)).then(() => sink.send({ id })),
          );
        await Promise.all(work);
      }, clock);
      const streamMethods = { pipeline: pipelines.serve };
      port = await openPort({ kind, clock, unaryMethods: new Map(), streamMethods });
      session = connectTo(port.port);
      await once(session, 'remoteSettings');
      call = new RawCall(session, rpc.pipeline.path, undefined);
      call.stream.write(Buffer.concat([batchOf(1), batchOf(2)]));
      await waitUntil('two batches have begun', () => begun.length === 2);
    });
    afterEach(async () => {
      session.destroy();
      await port.close();
    });

    async function endOf(ending: RawCall): Promise<readonly unknown[]> {
      await once(ending.stream, 'end');
      const { code, outcome } = statusToError(ending.headers, 'node');
      return [ending.bytes / replyBytes, code, outcome];
    }

    it('answers the batches already started, and reports the others as not applied', async () => {
      pipelines.stop(graceMs);
      call.stream.write(batchOf(3));
      const late = new RawCall(session, rpc.pipeline.path, batchOf(4));
      expect(await endOf(late)).to.deep.equal([0, 'KV_UNAVAILABLE', 'notApplied']);
      for (const end of begun) end();
      expect(await endOf(call)).to.deep.equal([2, 'KV_UNAVAILABLE', 'notApplied']);
      expect(begun).to.have.length(2);
    });

    it('sends the final replies and the status to an idle client', async () => {
      pipelines.stop(graceMs);
      for (const end of begun) end();
      expect(await endOf(call)).to.deep.equal([2, 'KV_UNAVAILABLE', 'notApplied']);
    });

    it('reports an unknown outcome when a started batch does not finish in time', async () => {
      pipelines.stop(graceMs);
      begun[0]?.();
      await waitUntil('the first reply', () => call.bytes === replyBytes);
      clock.jump(graceMs);
      expect(await endOf(call)).to.deep.equal([1, 'KV_UNKNOWN_OUTCOME', 'unknown']);
    });
  });

import { expect } from 'chai';
import { createMethodTable } from '../../src/api/grpc/method-table.js';
import type { StreamMethods } from '../../src/api/grpc/stream-methods.js';
import { KiB } from '../../src/runtime/bytes.js';
import { defaultLimits } from '../../src/config/limits.js';
import { sharedScriptBytesMax } from '../../src/resp/peers/script-replicator.js';
import { rpc } from '../../src/wire/rpc.js';

describe('the table of RPCs', () => {
  it('applies a lowered request limit to clients, but not to the batches that nodes exchange', () => {
    const internal = [rpc.sendSubscriberCounts, rpc.sendInvalidations, rpc.shareScripts];
    const table = createMethodTable({
      limits: { ...defaultLimits, requestBytesMax: 8 * KiB },
      unaryMethods: new Map([rpc.put, ...internal].map(({ path }) => [path, () => undefined])),
      streamMethods: {} as StreamMethods,
      adminMethods: {},
    });
    expect(table.get(rpc.put.path)?.messageBytesMax).to.equal(8 * KiB);
    for (const { path } of internal)
      expect(table.get(path)?.messageBytesMax).to.be.above(sharedScriptBytesMax + KiB);
  });
});

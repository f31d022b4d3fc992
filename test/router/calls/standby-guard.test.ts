import { expect } from 'chai';
import { createStandbyRecord, type StandbyRecord } from '../../../src/meta/topology/standby.js';
import { emptyTopology } from '../../../src/meta/topology/topology.js';
import { findStandbyRefusal, guardKeyMethods } from '../../../src/router/calls/standby-guard.js';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';

const serve: UnaryMethod = (request, _call, done) => done(undefined, request);

/** Calls an RPC on a standby in this state, and returns the error code or 'served'. */
function callOnStandby(state: StandbyRecord['state'], path: string, forwarded = false): string {
  const topology = { ...emptyTopology, standby: { ...createStandbyRecord('prod/1', 0), state } };
  const methods = guardKeyMethods(new Map([[path, serve]]), () => findStandbyRefusal(topology));
  const call = new Call();
  call.forwarded = forwarded;
  let result = 'no answer';
  methods.get(path)?.(noBytes, call, (error) => (result = error?.code ?? 'served'));
  return result;
}

describe('the guard of a standby cluster', () => {
  it('refuses the calls of clients until the promotion has finished', () => {
    const states = ['following', 'promoting', 'promoted'] as const;
    for (const { path } of [rpc.get, rpc.txn, rpc.command, rpc.rangePage, rpc.grant, rpc.lock])
      expect(states.map((state) => callOnStandby(state, path))).to.eql([
        'KV_UNAVAILABLE',
        'KV_UNAVAILABLE',
        'served',
      ]);
    expect(findStandbyRefusal(emptyTopology)).to.equal(undefined);
  });

  it('lets the calls of other nodes pass', () => {
    expect(callOnStandby('following', rpc.shareScripts.path)).to.equal('served');
    expect(callOnStandby('promoting', rpc.put.path, true)).to.equal('served');
  });
});

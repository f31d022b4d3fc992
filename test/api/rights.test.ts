import { once } from 'node:events';
import { expect } from 'chai';
import type { Identity } from '../../src/auth/identity.js';
import { forwardedHeader, type UnaryMethod } from '../../src/router/calls/unary.js';
import { callHeader } from '../../src/api/grpc/grpc-js/grpc-js-server.js';
import { rpc } from '../../src/wire/rpc.js';
import { rightsOf, TestControl, tokenOf } from '../auth/sample-permissions.js';
import { connectTo, endpointKinds, framed, openPort, RawCall } from './client-port.js';

const bearer = (user: string): object => ({ authorization: `Bearer ${tokenOf(user)}` });
const rights = rightsOf({ ann: { read: ['a/'] }, boss: { operate: true } });
const [ok, forbidden, unauthenticated, unimplemented] = ['0', '7', '16', '12'];

for (const kind of endpointKinds)
  describe(`access control at the ${kind} endpoint`, () => {
    const state: { rights: typeof rights; identity?: Identity } = { rights };
    const control = new TestControl(state);
    /** The caller information that the services received with each RPC. */
    let seen: { readonly user: string | undefined; readonly forwarded: boolean }[] = [];

    const ask = async (calls: readonly (readonly [path: string, headers?: object])[]) => {
      const get: UnaryMethod = (_, { access, forwarded }, done) => {
        seen.push({ user: access?.user, forwarded });
        done(undefined, new Uint8Array());
      };
      const port = await openPort({
        kind,
        accessControl: control,
        unaryMethods: new Map([[rpc.get.path, get]]),
        adminMethods: {
          TransferLeader: (_, forwarded) => {
            seen.push({ user: undefined, forwarded });
            return Promise.resolve({});
          },
        },
      });
      seen = [];
      const session = connectTo(port.port);
      const statuses: (string | undefined)[] = [];
      for (const [path, headers] of calls) {
        const call = new RawCall(session, path, framed(new Uint8Array()), headers);
        await call.closed;
        statuses.push(call.status);
      }
      session.destroy();
      await port.close();
      return statuses;
    };

    it('denies unauthenticated callers everything except health checks', async () => {
      const paths = [rpc.get.path, rpc.status.path, rpc.transferLeader.path, '/quorate.v1.KV/Scan'];
      const statuses = await ask([...paths.map((path) => [path] as const), [healthPath]]);
      expect(statuses).to.deep.equal([...paths.map(() => unauthenticated), ok]);
      expect(seen).to.deep.equal([]);
    });

    it('tells the service which user is calling, and denies users the RPCs reserved for operators and nodes', async () => {
      const statuses = await ask([
        [rpc.get.path, bearer('ann')],
        [rpc.status.path, bearer('ann')],
        [rpc.transferLeader.path, bearer('ann')],
        [rpc.join.path, bearer('boss')],
        ['/quorate.v1.KV/Unknown', bearer('boss')],
        [rpc.transferLeader.path, bearer('boss')],
      ]);
      expect(statuses).to.deep.equal([ok, ok, forbidden, forbidden, unimplemented, ok]);
      expect(seen).to.deep.equal([
        { user: 'ann', forwarded: false },
        { user: undefined, forwarded: false },
      ]);
    });

    it('rejects an expired certificate, and forces its client to reconnect (D78)', async () => {
      const expiring = { rights, nowMs: 0, identity: { kind: 'node', expiresAtMs: 10 } as const };
      const port = await openPort({
        kind,
        accessControl: new TestControl(expiring),
        unaryMethods: new Map(),
      });
      const session = connectTo(port.port);
      const statusOfCall = async (): Promise<string | undefined> => {
        const call = new RawCall(session, rpc.status.path, framed(new Uint8Array()));
        await call.closed;
        return call.status;
      };
      try {
        expect(await statusOfCall()).to.equal(ok);
        expiring.nowMs = 10;
        const left = once(session, 'goaway');
        expect(await statusOfCall()).to.equal(unauthenticated);
        await left;
      } finally {
        session.destroy();
        await port.close();
      }
    });

    it('ends the open streams of a certificate that has expired (D78)', async () => {
      const expiring = { rights, nowMs: 0, identity: { kind: 'node', expiresAtMs: 10 } as const };
      const expire = async (_: object, sink: { access(): unknown }): Promise<void> => {
        sink.access();
        expiring.nowMs = 10;
        sink.access();
      };
      const port = await openPort({
        kind,
        accessControl: new TestControl(expiring),
        unaryMethods: new Map(),
        streamMethods: { scan: expire, watch: expire },
      });
      const outcomes: unknown[] = [];
      for (const path of ['/quorate.v1.KV/Scan', '/quorate.v1.Topology/Watch']) {
        expiring.nowMs = 0;
        const session = connectTo(port.port);
        const call = new RawCall(session, path, framed(new Uint8Array()));
        await call.closed;
        outcomes.push(call.status, expiring.nowMs);
        session.destroy();
      }
      await port.close();
      expect(outcomes).to.deep.equal([unauthenticated, 10, unauthenticated, 10]);
    });

    it('trusts headers that say a request was forwarded for a user only if the caller is a cluster node', async () => {
      const claims = { [forwardedHeader]: '1', [callHeader]: '1' };
      const calls = [rpc.get.path, rpc.transferLeader.path] as const;
      const asked = (headers: object) => ask(calls.map((path) => [path, headers] as const));
      expect(await asked(claims)).to.deep.equal([unauthenticated, unauthenticated]);
      await asked({ ...bearer('boss'), ...claims });
      expect(seen.map(({ forwarded }) => forwarded)).to.deep.equal([false, false]);
      state.identity = { kind: 'node' };
      expect(await asked(claims)).to.deep.equal([ok, ok]);
      expect(seen.map(({ forwarded }) => forwarded)).to.deep.equal([true, true]);
      delete state.identity;
    });

    it('denies an RPC whose auth token is revoked between its headers and its body', async () => {
      let changes = 0;
      const put: UnaryMethod = (_, __, done) => {
        changes++;
        done(undefined, new Uint8Array());
      };
      const port = await openPort({
        kind,
        accessControl: control,
        unaryMethods: new Map([[rpc.put.path, put]]),
        adminMethods: { TransferLeader: () => Promise.resolve({ changes: ++changes }) },
      });
      const session = connectTo(port.port);
      const body = framed(new Uint8Array());
      const late = [rpc.transferLeader, rpc.put].map(
        ({ path }) => new RawCall(session, path, undefined, bearer('boss')),
      );
      // This RPC follows on the same connection, so its reply proves that the earlier headers have
      // arrived.
      await new RawCall(session, rpc.status.path, body, bearer('boss')).closed;
      state.rights = { ...rights, tokens: [] };
      control.reload();
      for (const call of late) call.end(body);
      await Promise.all(late.map(({ closed }) => closed));
      state.rights = rights;
      control.reload();
      session.destroy();
      await port.close();
      const statuses = late.map(({ status }) => status);
      expect([...statuses, changes]).to.deep.equal([unauthenticated, unauthenticated, 0]);
    });
  });

const healthPath = '/grpc.health.v1.Health/Check';

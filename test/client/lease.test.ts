import { expect } from 'chai';
import type { RenewResult } from '../../proto/messages.js';
import { LeaseKeeper, type Lease, type LeaseCalls } from '../../src/client/coordination/lease.js';
import { detailToError } from '../../src/wire/status.js';
import { ManualClock } from '../support/manual-clock.js';
import { bytes, errorOf } from './support/fake-cluster.js';
import { refusal, text } from './support/fake-node.js';

const ttlMs = 3000;

/** A lease keeper whose renewals the test answers. A key's first byte is its shard. */
class Keeper implements LeaseCalls {
  readonly clock = new ManualClock();
  readonly closing = new AbortController();
  readonly renewals: { readonly keys: string; readonly atMs: number }[] = [];
  readonly revoked: string[] = [];
  revocationError: string | undefined;
  grantDelayMs = 0;
  renewalDelayMs = 0;
  answer: (key: string) => RenewResult = () => ({ ttlMs });
  private readonly keeper = new LeaseKeeper({
    calls: this,
    closed: this.closing.signal,
    findShard: (key) => key[0],
    clock: this.clock,
  });

  readonly grant: LeaseCalls['grant'] = async ({ key }) => {
    await this.delay(this.grantDelayMs);
    return { applied: true, lease: { key, revision: 1 } };
  };

  readonly renew: LeaseCalls['renew'] = async ({ leases }) => {
    const keys = leases.map(({ key }) => text(key));
    this.renewals.push({ keys: keys.join(), atMs: this.clock.monotonicMs() });
    const results = keys.map(this.answer);
    await this.delay(this.renewalDelayMs);
    return { results };
  };

  readonly revoke: LeaseCalls['revoke'] = ({ lease }) => {
    if (this.revocationError) return Promise.reject(detailToError(refusal(this.revocationError)));
    return Promise.resolve(this.revoked.push(text(lease.key)));
  };

  revokeAll(): Promise<void> {
    return this.keeper.revokeAll();
  }

  lease(key: string): Promise<Lease> {
    return this.keeper.grant(bytes(key), ttlMs, {});
  }

  private async delay(ms: number): Promise<void> {
    if (ms > 0) await new Promise<void>((resolve) => this.clock.after(ms, resolve));
  }
}

describe("the client's leases", () => {
  let keeper: Keeper;
  let clock: ManualClock;

  async function advance(ms: number): Promise<void> {
    for (let passed = 0; passed < ms; passed += 50) {
      clock.jump(50);
      await clock.settle();
    }
  }

  beforeEach(() => {
    keeper = new Keeper();
    ({ clock } = keeper);
  });

  it('renews after a third of the TTL, with one request for the leases of a shard', async () => {
    const leases = [await keeper.lease('a1'), await keeper.lease('b1')];
    await advance(300);
    leases.push(await keeper.lease('a2'));
    await advance(1800);
    expect(keeper.renewals.map(({ keys, atMs }) => `${keys}@${atMs}`)).to.have.members([
      'a1,a2@1000',
      'b1@1000',
      'a1,a2@2000',
      'b1@2000',
    ]);
    expect(leases.some(({ signal }) => signal.aborted)).to.equal(false);
  });

  it('D164: aborts the signal at 0.9 TTL after the last successful renewal was sent', async () => {
    const { signal } = await keeper.lease('a');
    let abortedAtMs = 0;
    signal.addEventListener('abort', () => (abortedAtMs = clock.monotonicMs()));
    keeper.renewalDelayMs = 400;
    await advance(1500);
    keeper.answer = () => ({ error: refusal('KV_UNAVAILABLE') });
    await advance(4000);
    expect(abortedAtMs).to.equal(1000 + 0.9 * ttlMs);
    expect(String(signal.reason)).to.match(
      /KV_LEASE_GONE.*not renewed in time.*refused: KV_UNAVAILABLE/,
    );
    expect(clock.timersSet).to.equal(0);
  });

  it('D164: reports the loss right after a pause, before any timer has fired', async () => {
    const [first, second] = [await keeper.lease('a'), await keeper.lease('b')];
    clock.wallOffsetMs += 0.9 * ttlMs;
    expect(first.signal.aborted).to.equal(true);
    expect(() => {
      second.signal.throwIfAborted();
    }).to.throw('not renewed in time');
  });

  it('survives failed renewals, and loses only the lease that is gone', async () => {
    const [kept, gone] = [await keeper.lease('a1'), await keeper.lease('a2')];
    keeper.answer = (key) => ({
      error: refusal(key === 'a1' ? 'KV_UNAVAILABLE' : 'KV_LEASE_GONE'),
    });
    await advance(1200);
    expect(gone.signal.reason).to.have.property('code', 'KV_LEASE_GONE');
    keeper.answer = () => ({ ttlMs });
    await advance(5000);
    expect(kept.signal.aborted).to.equal(false);
  });

  it('renews at once after a slow grant', async () => {
    keeper.grantDelayMs = ttlMs;
    const lease = keeper.lease('a');
    await advance(ttlMs);
    expect((await lease).signal.aborted).to.equal(false);
  });

  it('leaves no timer after revoke and close, even with a renewal in flight', async () => {
    const leases = [await keeper.lease('a'), await keeper.lease('b')];
    keeper.renewalDelayMs = 100;
    await advance(1050);
    await leases[0]?.revoke();
    keeper.closing.abort();
    await advance(100);
    for (const { signal } of leases) expect(signal.reason).to.have.property('code', 'KV_CANCELLED');
    expect(clock.timersSet).to.equal(0);
  });

  it('D201: repeats a failed revocation until the cluster answers, even long after the TTL', async () => {
    const leases = [await keeper.lease('a'), await keeper.lease('b')];
    keeper.revocationError = 'KV_UNAVAILABLE';
    for (const lease of leases) await errorOf(lease.revoke());
    await advance(3 * ttlMs);
    keeper.revocationError = undefined;
    await advance(1000);
    expect(keeper.revoked).to.deep.equal(['a', 'b']);
    expect(clock.timersSet).to.equal(0);
  });

  it('stops revoking after a permanent error, and when the client closes', async () => {
    keeper.revocationError = 'KV_FORBIDDEN';
    await errorOf((await keeper.lease('a')).revoke());
    expect(clock.timersSet).to.equal(0);
    keeper.revocationError = 'KV_CANCELLED';
    await errorOf((await keeper.lease('b')).revoke());
    keeper.closing.abort();
    await advance(1000);
    expect(clock.timersSet).to.equal(0);
  });

  it('revokes all but the abandoned leases on disposal, and grants no more', async () => {
    await (await keeper.lease('disposed'))[Symbol.asyncDispose]();
    (await keeper.lease('abandoned')).abandon();
    const held = await keeper.lease('held');
    await keeper.revokeAll();
    expect(held.signal.aborted).to.equal(true);
    expect(keeper.revoked).to.deep.equal(['disposed', 'held']);
    expect(await errorOf(keeper.lease('late'))).to.include({ code: 'KV_CANCELLED' });
  });
});

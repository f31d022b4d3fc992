import { expect } from 'chai';
import fc from 'fast-check';
import { Caller, type UserPermissions } from '../../src/auth/access.js';
import type { Identity } from '../../src/auth/identity.js';
import { PrefixSet } from '../../src/auth/prefix-set.js';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import type { KvError } from '../../src/runtime/errors.js';
import { toKvError } from '../../src/wire/status.js';
import { rightsOf, TestControl, tokenOf } from './sample-permissions.js';

const key = (text: string): Buffer => Buffer.from(text);

function errorOf(work: () => unknown): KvError {
  try {
    work();
  } catch (error) {
    return toKvError(error);
  }
  throw new Error('it was allowed');
}

describe('a set of key prefixes in a permission', () => {
  it('covers exactly the keys that start with one of its prefixes', () => {
    const bytes = fc.uint8Array({ max: 2, maxLength: 4 });
    fc.assert(
      fc.property(fc.array(bytes, { maxLength: 6 }), bytes, (prefixes, name) => {
        const begins = prefixes.some(
          (prefix) =>
            key('').equals(Buffer.from(prefix)) || Buffer.from(name).indexOf(prefix) === 0,
        );
        expect(new PrefixSet(prefixes).covers(name)).to.equal(begins);
      }),
    );
  });
});

describe('access control', () => {
  const users = {
    ann: { read: ['a/', 'b/'], write: ['a/'] },
    all: { read: [''], write: [''] },
    boss: { operate: true },
  };

  const accessOf = (user: string): UserPermissions => {
    const access = new Caller(new TestControl({ rights: rightsOf(users) }), noOne).access(
      tokenOf(user),
    );
    if (access === undefined) throw new Error('may do everything');
    return access;
  };

  it('grants users the permissions of their roles, and says in a denial which permission is missing and how to get it', () => {
    const ann = accessOf('ann');
    ann.requireKey('read', key('b/1'));
    ann.requireKey('write', key('a/'));
    const missing = errorOf(() => {
      ann.requireKey('write', key('b/1'));
    });
    expect(missing).to.include({ code: 'KV_FORBIDDEN', outcome: 'notApplied' });
    expect(missing.message)
      .to.include("user 'ann' may not write 'b/1'")
      .and.include('--write PREFIX (quorate auth role set;');
    // These prefixes match some keys that the user may not read.
    for (const prefix of ['', 'a', 'c/']) expect(ann.covers('read', key(prefix))).to.equal(false);
    accessOf('all').requireKey('read', key(''));
    accessOf('boss').require('operate');
    for (const right of ['operate', 'backup', 'node'] as const)
      expect(errorOf(() => accessOf('all').require(right)).code).to.equal('KV_FORBIDDEN');
  });

  it('authenticates users by token or certificate, and nodes only by certificate', () => {
    const control = new TestControl({ rights: rightsOf(users) });
    const by = (identity: Identity | undefined, header?: string): string | undefined => {
      try {
        return new Caller(control, () => identity).access(header)?.user ?? 'node';
      } catch (error) {
        return toKvError(error).code;
      }
    };
    const basic = Buffer.from(`x:${tokenOf('ann')}`).toString('base64');
    expect([
      by(undefined, `Bearer ${tokenOf('ann')}`),
      by(undefined, `Basic ${basic}`),
      by({ kind: 'user', name: 'ann' }),
      by({ kind: 'node' }),
      // A token takes precedence over a node certificate.
      by({ kind: 'node' }, `Bearer ${tokenOf('ann')}`),
    ]).to.deep.equal(['ann', 'ann', 'ann', 'node', 'ann']);
    const unknown = 'KV_UNAUTHENTICATED';
    expect([
      by(undefined),
      by(undefined, `Bearer ${tokenOf('ann')}x`),
      by(undefined, 'Bearer qt-nobody-secret'),
      by(undefined, 'Bearer'),
      by({ kind: 'node' }, 'Bearer wrong'),
      by({ kind: 'user', name: 'eve' }),
    ]).to.deep.equal([unknown, unknown, unknown, unknown, unknown, unknown]);
    expect(control.refusals[0]).to.equal(': a call without a token or certificate');
  });

  it('applies permission changes and token expiry to callers that have already authenticated', () => {
    const state = { rights: rightsOf(users, 1000), nowMs: 0 };
    const control = new TestControl(state);
    const caller = new Caller(control, noOne);
    const user = (): string | undefined => caller.access(tokenOf('ann'))?.user;
    const change = (rights: Permissions): void => {
      state.rights = rights;
      control.reload();
    };
    expect(user()).to.equal('ann');
    state.nowMs = 1000;
    expect(errorOf(user).message).to.include('expired');
    state.nowMs = 999;
    expect(user()).to.equal('ann');
    change({ ...state.rights, tokens: [] });
    expect(errorOf(user).message).to.include('revoked');
    change({ ...state.rights, enabled: false });
    expect(errorOf(user).message).to.include('While access control is off');
  });

  it('returns a retryable error for an unknown user or token while a permission update is pending', () => {
    const control = new TestControl({ rights: rightsOf(users), isOld: true });
    const codeOf = (identity: Identity | undefined, token?: string): string =>
      errorOf(() => new Caller(control, () => identity).access(token)).code;
    expect([
      codeOf(undefined, tokenOf('new')),
      codeOf({ kind: 'user', name: 'new' }),
    ]).to.deep.equal(['KV_UNAVAILABLE', 'KV_UNAVAILABLE']);
    expect(new Caller(control, noOne).access(tokenOf('ann'))?.user).to.equal('ann');
  });

  it('rejects users but admits other nodes until this node has loaded the permissions', () => {
    const control = new TestControl({ rights: undefined });
    // The error is retryable, because access control may turn out to be off.
    for (const token of [tokenOf('ann'), undefined])
      expect(errorOf(() => new Caller(control, noOne).access(token)).code).to.equal(
        'KV_UNAVAILABLE',
      );
    expect(new Caller(control, () => ({ kind: 'node' })).access()).to.equal(undefined);
    expect(
      new Caller(new TestControl({ rights: emptyPermissions }), noOne, true).access(),
    ).to.equal(undefined);
  });
});

const noOne = (): undefined => undefined;

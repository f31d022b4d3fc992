import { expect } from 'chai';
import fc from 'fast-check';
import { Caller, type UserPermissions } from '../../src/auth/access.js';
import type { Identity } from '../../src/auth/identity.js';
import { PrefixSet } from '../../src/auth/prefix-set.js';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import type { KvError } from '../../src/errors.js';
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

describe('a set of prefixes', () => {
  it('covers the keys that begin with one of them', () => {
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

  it('gives users the rights of their roles, and names a missing one with its remedy', () => {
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
    // All keys, and those of which only some are covered.
    for (const prefix of ['', 'a', 'c/']) expect(ann.covers('read', key(prefix))).to.equal(false);
    accessOf('all').requireKey('read', key(''));
    accessOf('boss').require('operate');
    for (const right of ['operate', 'backup', 'node'] as const)
      expect(errorOf(() => accessOf('all').require(right)).code).to.equal('KV_FORBIDDEN');
  });

  it('knows users by token or certificate, and nodes by certificate alone', () => {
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
      // To try a token with the certificate of a node.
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

  it('follows each change, and the end of a token', () => {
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
    expect(user()).to.equal(undefined);
  });

  it('lets a new user or token try again while a change is on its way', () => {
    const control = new TestControl({ rights: rightsOf(users), isOld: true });
    const codeOf = (identity: Identity | undefined, token?: string): string =>
      errorOf(() => new Caller(control, () => identity).access(token)).code;
    expect([
      codeOf(undefined, tokenOf('new')),
      codeOf({ kind: 'user', name: 'new' }),
    ]).to.deep.equal(['KV_UNAVAILABLE', 'KV_UNAVAILABLE']);
    expect(new Caller(control, noOne).access(tokenOf('ann'))?.user).to.equal('ann');
  });

  it('refuses users, but no nodes, until the rights are known', () => {
    const control = new TestControl({ rights: undefined });
    // Rights may turn out to be off: then nobody needs a token.
    for (const token of [tokenOf('ann'), undefined])
      expect(errorOf(() => new Caller(control, noOne).access(token)).code).to.equal(
        'KV_UNAVAILABLE',
      );
    expect(new Caller(control, () => ({ kind: 'node' })).access()).to.equal(undefined);
    expect(new Caller(new TestControl({ rights: emptyPermissions }), noOne).access()).to.equal(
      undefined,
    );
  });
});

const noOne = (): undefined => undefined;

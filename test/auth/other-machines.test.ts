import { expect } from 'chai';
import type { Socket } from 'node:net';
import { Caller, CertificateExpired, CertificateRequired } from '../../src/auth/access.js';
import type { Identity } from '../../src/auth/identity.js';
import { emptyPermissions } from '../../src/auth/permissions.js';
import { identifyViewer } from '../../src/dashboard/guards.js';
import { rightsOf, TestControl, tokenOf } from './sample-permissions.js';

const from = (remoteAddress: string | undefined): Socket => ({ remoteAddress }) as Socket;
const otherMachine = from('192.0.2.7');

describe('while access control is off, a node without --insecure', () => {
  const connect = (socket: Socket, identity?: Identity): Caller =>
    Caller.fromSocket(
      new TestControl({ rights: emptyPermissions, nowMs: 100, ...(identity && { identity }) }),
      socket,
    );

  it('serves loopback without credentials', () => {
    for (const address of ['127.0.0.1', '127.9.8.7', '::1', '::ffff:127.0.0.1']) {
      expect(connect(from(address)).needsCredentials, address).to.equal(false);
      expect(connect(from(address)).access()).to.equal(undefined);
    }
  });

  it('D901: refuses other machines that have no valid certificate', () => {
    for (const address of ['192.0.2.7', '::ffff:192.0.2.7', 'fd00::1', undefined])
      expect(() => connect(from(address)).access()).to.throw(
        CertificateRequired,
        'QUORATE_INSECURE',
      );
    expect(() =>
      connect(otherMachine, { kind: 'rejected', reason: 'of its CA' }).access(),
    ).to.throw(CertificateRequired, 'because of its CA');
    expect(() => connect(otherMachine, { kind: 'node', expiresAtMs: 100 }).access()).to.throw(
      CertificateExpired,
    );
  });

  it('serves the certificates of nodes and users', () => {
    for (const identity of [{ kind: 'node' }, { kind: 'user', name: 'ann' }] as const)
      expect(connect(otherMachine, identity).isAuthenticated(undefined)).to.equal(true);
  });

  it('D901: refuses a connection that has logged in with a token before', () => {
    const state = { rights: rightsOf({ ann: { read: [''] } }), isOld: false };
    const control = new TestControl(state);
    const caller = Caller.fromSocket(control, otherMachine);
    expect(caller.access(tokenOf('ann'))?.user).to.equal('ann');
    state.rights = { ...state.rights, enabled: false };
    control.reload();
    expect(() => caller.access(tokenOf('ann'))).to.throw(CertificateRequired);
    // The caller may try again while the node fetches permissions that may be enabled.
    state.isOld = true;
    expect(() => caller.access(tokenOf('ann')))
      .to.throw()
      .with.property('code', 'KV_UNAVAILABLE');
  });

  it('D901: shows its dashboard only on loopback', () => {
    const control = new TestControl({ rights: emptyPermissions });
    const view = (socket: Socket): string =>
      identifyViewer({ headers: {}, socket }, control, 'full').mode;
    expect(view(from('::1'))).to.equal('full');
    expect(() => view(otherMachine)).to.throw('QUORATE_INSECURE');
  });
});

import { expect } from 'chai';
import { X509Certificate } from 'node:crypto';
import { mkdtempSync, readFileSync, readdirSync, rmSync, statSync, unlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCa, createNodeCertificate, createUserCertificate } from '../../src/auth/issue.js';

const byName = { subject: 'never', wildcards: false } as const;

describe('the TLS certificates issued for a cluster', () => {
  let directory: string;
  let ca: string;
  const at = (name: string): string => join(directory, name);
  const certificate = (folder: string, name = 'tls.crt'): X509Certificate =>
    new X509Certificate(readFileSync(join(folder, name)));

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-certificates-'));
    ca = at('ca');
    await createCa({ directory: ca });
  });

  after(() => {
    rmSync(directory, { recursive: true });
  });

  it('identify a node by a name that all nodes share, and not by its network address', async () => {
    await createNodeCertificate({ directory: at('node'), ca });
    const node = certificate(at('node'));
    expect(node.checkHost('node.quorate', byName)).to.equal('node.quorate');
    expect(node.subjectAltName).to.equal('DNS:node.quorate');
    expect(node.checkIssued(certificate(ca, 'ca.crt'))).to.equal(true);
    expect(node.verify(certificate(ca, 'ca.crt').publicKey)).to.equal(true);
    expect(Date.parse(node.validTo) - Date.now()).to.be.within(364 * 86_400_000, 365 * 86_400_000);
  });

  it('include extra host names and a custom cluster name on request', async () => {
    const hosts = ['db.example.com', '10.0.0.1', '::1'];
    await createNodeCertificate({ directory: at('hosts'), ca, tlsName: 'node.sales', hosts });
    const node = certificate(at('hosts'));
    expect(node.checkHost('node.sales', byName)).to.equal('node.sales');
    expect(node.checkHost('node.quorate', byName)).to.equal(undefined);
    expect(node.checkHost('db.example.com', byName)).to.equal('db.example.com');
    expect(node.checkIP('10.0.0.1')).to.equal('10.0.0.1');
    expect(node.checkIP('::1')).to.equal('::1');
  });

  it('identify a user by name', async () => {
    await createUserCertificate({ directory: at('ann'), ca, name: 'ann' });
    expect(certificate(at('ann')).subjectAltName).to.equal('DNS:ann.user.quorate');
  });

  it('have a private key file that only its owner can read', async () => {
    await createNodeCertificate({ directory: at('key'), ca });
    expect(readdirSync(at('key')).sort()).to.deep.equal(['ca.crt', 'tls.crt', 'tls.key']);
    for (const path of [join(ca, 'ca.key'), join(at('key'), 'tls.key')])
      expect(statSync(path).mode & 0o777, path).to.equal(0o600);
  });

  it('overwrite existing files only with the force option', async () => {
    const asked = { directory: at('again'), ca };
    await createNodeCertificate(asked);
    const first = certificate(at('again')).serialNumber;
    unlinkSync(join(at('again'), 'ca.crt'));
    expect(await messageOf(createNodeCertificate(asked))).to.match(
      /again\/tls\.crt exists: .*--force/,
    );
    expect(await messageOf(createCa({ directory: ca }))).to.match(/ca\.crt exists/);
    expect(certificate(at('again')).serialNumber).to.equal(first);
    await createNodeCertificate({ ...asked, force: true });
    expect(certificate(at('again')).serialNumber).not.to.equal(first);
  });

  it('expire no later than their CA', async () => {
    const old = { directory: at('old-ca'), days: 10 };
    await createCa(old);
    await createNodeCertificate({ directory: at('short'), ca: at('old-ca') });
    expect(certificate(at('short')).validTo).to.equal(certificate(at('old-ca'), 'ca.crt').validTo);
    const fromMs = Date.now() - 20 * 86_400_000;
    await createCa({ ...old, force: true, fromMs });
    expect(
      await messageOf(createNodeCertificate({ directory: at('late'), ca: at('old-ca') })),
    ).to.match(/has expired: make a new one/);
    // Tests can still issue an already expired certificate.
    await createNodeCertificate({ directory: at('expired'), ca: at('old-ca'), fromMs, days: 1 });
    expect(Date.parse(certificate(at('expired')).validTo)).to.be.below(Date.now());
  });

  it('cannot be issued without the private key of their CA', async () => {
    await createCa({ directory: at('lost') });
    unlinkSync(join(at('lost'), 'ca.key'));
    expect(
      await messageOf(createNodeCertificate({ directory: at('none'), ca: at('lost') })),
    ).to.match(/lost\/ca\.key is missing: .*quorate cert ca/);
  });
});

async function messageOf(promise: Promise<void>): Promise<string> {
  return promise.then(
    () => 'no error',
    (error: unknown) => (error instanceof Error ? error.message : 'no Error'),
  );
}

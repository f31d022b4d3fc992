/** Runs a Kubernetes API server with its etcd on loopback. It validates objects, and runs no pod. */
import { spawn, type ChildProcess } from 'node:child_process';
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePorts } from '../../../src/testing/ports.js';
import { namespace, type Manifest } from './deploy-files.js';

const startMsMax = 120_000;

export class KubernetesApi {
  private readonly directory = mkdtempSync(join(tmpdir(), 'quorate-kubernetes-'));
  private readonly token = randomUUID();
  private readonly children: ChildProcess[] = [];
  private port = 0;
  private log = '';

  /** Starts the servers, and creates a namespace that admits only pods of the "restricted" standard. */
  async start(): Promise<void> {
    const [etcdPort, peerPort, port = 0] = await freePorts(3);
    this.port = port;
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    writeFileSync(join(this.directory, 'key'), privateKey.export({ type: 'sec1', format: 'pem' }));
    writeFileSync(join(this.directory, 'tokens'), `${this.token},test,test,system:masters\n`);
    const etcd = `http://127.0.0.1:${etcdPort}`;
    this.spawn('etcd', {
      'listen-client-urls': etcd,
      'advertise-client-urls': etcd,
      'listen-peer-urls': `http://127.0.0.1:${peerPort}`,
    });
    this.spawn('kube-apiserver', {
      'etcd-servers': etcd,
      'bind-address': '127.0.0.1',
      'advertise-address': '127.0.0.1',
      'endpoint-reconciler-type': 'none',
      'secure-port': String(port),
      'cert-dir': '.',
      'token-auth-file': 'tokens',
      'service-cluster-ip-range': '10.0.0.0/24',
      'service-account-issuer': 'https://issuer.invalid',
      'service-account-key-file': 'key',
      'service-account-signing-key-file': 'key',
      // No controller runs that would create the default service account.
      'disable-admission-plugins': 'ServiceAccount',
    });
    const deadline = performance.now() + startMsMax;
    while (!(await this.send('GET', '/readyz').then(Boolean, () => false))) {
      if (performance.now() > deadline || this.children.some(({ exitCode }) => exitCode !== null))
        throw new Error(`the API server did not start:\n${this.log}`);
      await sleep(200);
    }
    const labels = { 'pod-security.kubernetes.io/enforce': 'restricted' };
    await this.send('POST', '/api/v1/namespaces', { metadata: { name: namespace, labels } });
  }

  /** Rejects if the server would refuse the object, or warn about it. */
  async dryRun(manifest: Manifest): Promise<void> {
    const group = manifest.apiVersion === 'v1' ? 'api' : 'apis';
    const path = `/${group}/${manifest.apiVersion}/namespaces/${namespace}/${manifest.kind.toLowerCase()}s`;
    await this.send('POST', `${path}?dryRun=All&fieldValidation=Strict`, manifest);
  }

  async stop(): Promise<void> {
    for (const child of this.children) if (child.kill('SIGKILL')) await once(child, 'exit');
    rmSync(this.directory, { recursive: true, force: true });
  }

  private spawn(program: string, flags: Readonly<Record<string, string>>): void {
    const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
    const child = spawn(program, args, {
      cwd: this.directory,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    child.stderr.on('data', (piece) => (this.log = `${this.log}${piece}`.slice(-4000)));
    this.children.push(child);
  }

  private async send(method: string, path: string, body?: object): Promise<string> {
    const sent = request(`https://127.0.0.1:${this.port}${path}`, {
      method,
      ca: readFileSync(join(this.directory, 'apiserver.crt')),
      headers: { authorization: `Bearer ${this.token}`, 'content-type': 'application/json' },
    }).end(JSON.stringify(body));
    const [response] = (await once(sent, 'response')) as [IncomingMessage];
    const { statusCode = 0, headers } = response;
    const reply = await text(response);
    if (statusCode >= 300) throw new Error(`${path}: ${reply}`);
    if (headers.warning !== undefined) throw new Error(`${path}: ${headers.warning}`);
    return reply;
  }
}

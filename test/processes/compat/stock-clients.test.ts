/**
 * Tests the standard gRPC clients of Java, C++ and Node. Go and Python are in
 * `other-language.test.ts`.
 */
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect } from 'chai';
import { createCa, createNodeCertificate } from '../../../src/auth/issue.js';
import { bootstrapPermissions } from '../../../src/cli/security/auth-steps.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { chooseSize } from '../../support/cases.js';
import { builds, type Command, type Language } from './stock-clients/build.js';
import { warmHosts } from '../support/node-hosts.js';

const run = promisify(execFile);
const setups = [
  { title: '--http2 node', http2: 'node', isSecure: false },
  { title: '--http2 lean', http2: 'lean', isSecure: false },
  { title: '--http2 lean with TLS and a token', http2: 'lean', isSecure: true },
] as const;

/**
 * Compiling the C++ client costs more than the rest of this file. Its library is built on gRPC's C
 * core, as is Python's, which `other-language.test.ts` runs at every size.
 */
const languages = chooseSize<readonly Language[]>({
  small: ['Java', 'Node'],
  full: ['Java', 'C++', 'Node'],
});

describe('a standard gRPC client', function () {
  this.timeout(120_000);
  const commands = new Map<string, Command | undefined>();
  let folder = '';

  before(async () => {
    folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    await Promise.all(
      languages.map(async (language) => commands.set(language, await builds[language](folder))),
    );
  });
  after(() => {
    rmSync(folder, { recursive: true, force: true });
  });

  for (const { title, http2, isSecure } of setups)
    describe(title, () => {
      let cluster: LocalCluster | undefined;
      const target: string[] = [];

      before(async () => {
        const directory = mkdtempSync(join(folder, 'cluster-'));
        const [ca, tls] = [join(directory, 'ca'), join(directory, 'tls')];
        if (isSecure) {
          await createCa({ directory: ca });
          await createNodeCertificate({ ca, directory: tls });
        }
        const flags = { http2, ...(isSecure && { tls }) };
        cluster = await LocalCluster.start({
          launcher: warmHosts,
          nodes: 1,
          shards: 1,
          directory,
          basePort: 0,
          flags,
        });
        target.push(...cluster.endpoints);
        if (!isSecure) return;
        const client = new QuorateClient({ endpoints: cluster.endpoints, tls });
        const made = await bootstrapPermissions(client, 'tester').finally(() => client.close());
        target.push(join(ca, 'ca.crt'), made?.token ?? '');
      });
      after(() => cluster?.stop());

      // Debian builds Netty without ALPN, which grpc-java needs for TLS.
      for (const language of languages.filter((name) => !isSecure || name !== 'Java'))
        it(`${language}: transfers large values, receives error details, streams and cancels`, async function () {
          const command = commands.get(language);
          if (command === undefined) return this.skip();
          const [program, ...args] = command;
          const { stdout } = await run(program, [...args, ...target], { timeout: 60_000 });
          return expect(stdout).to.equal('all well\n');
        });
    });
});

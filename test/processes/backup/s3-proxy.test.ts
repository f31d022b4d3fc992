/** Runs the CLI against mocks of a proxy, STS and S3. Only a new process can be given a private CA. */
import { expect } from 'chai';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createServer as createTlsServer, type Server } from 'node:https';
import { join } from 'node:path';
import { freePorts, host } from '../../../src/testing/ports.js';
import { Certificates, pemOf } from '../../auth/certificates.js';
import { RoleServer } from '../../backup/support/role-server.js';
import { QuorateCommand } from '../support/quorate-command.js';

const emptyListing = '<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>';
const list = ['backup', 'list', 's3://bucket/prod', '-o', 'json'];

describe('a backup command with a role, behind a proxy', function () {
  this.timeout(120_000);
  const proxy = createServer();
  /** The host names to which the proxy has opened tunnels. */
  const tunnels = new Set<string>();
  /** The host names and paths of the requests that S3 has accepted. */
  const requests = new Set<string>();
  let certificates: Certificates;
  let roles: RoleServer;
  let services: Server;
  let variables: NodeJS.ProcessEnv;
  let [port, proxyPort] = [0, 0];

  before(async () => {
    [certificates, roles] = [await Certificates.make(), new RoleServer()];
    await roles.start();
    const certificate = await certificates.node('bucket.localhost', ['localhost']);
    services = createTlsServer(pemOf(certificate), (request, response) => {
      const { hostname, pathname } = new URL(`https://${request.headers.host}${request.url}`);
      if (request.method === 'POST') roles.server.emit('request', request, response);
      else if (roles.checkCredentials(request) !== undefined) response.writeHead(403).end();
      else {
        requests.add(hostname + pathname);
        response.end(emptyListing);
      }
    });
    proxy.on('connect', ({ url = '', headers }, socket) => {
      if (headers['proxy-authorization'] !== `Basic ${btoa('ann:secret')}`) {
        socket.on('error', () => socket.destroy()).end('HTTP/1.1 407 Unauthorized\r\n\r\n');
        return;
      }
      tunnels.add(url.replace(/:\d+$/, ''));
      socket.write('HTTP/1.1 200 OK\r\n\r\n');
      services.emit('connection', socket);
    });
    [port = 0, proxyPort = 0] = await freePorts(2);
    await once(services.listen(port, host), 'listening');
    await once(proxy.listen(proxyPort, host), 'listening');
    variables = {
      ...roles.getVariables('web identity'),
      AWS_ENDPOINT_URL_STS: `https://localhost:${port}`,
      AWS_ENDPOINT_URL_S3: `https://localhost:${port}`,
      NODE_EXTRA_CA_CERTS: join(certificate, 'ca.crt'),
      HTTPS_PROXY: `http://ann:secret@${host}:${proxyPort}`,
      https_proxy: '',
      NO_PROXY: '',
      no_proxy: '',
    };
  });

  after(() => {
    for (const server of [proxy, services, roles]) server.close();
    certificates.remove();
  });

  async function expectEmptyBucket(changes: NodeJS.ProcessEnv): Promise<void> {
    tunnels.clear();
    requests.clear();
    const ended = await new QuorateCommand(undefined, { ...variables, ...changes }).run(list);
    expect(ended.out).to.contain('has no complete backup');
    expect(ended.err).to.equal('');
  }

  /** Runs a command until it has printed its first line on standard error, and returns that. */
  async function readFirstWarning(environment: NodeJS.ProcessEnv): Promise<string> {
    const { err } = await new QuorateCommand(undefined, environment).run(list, '', (_, child) => {
      child.stderr?.once('data', () => child.kill('SIGKILL'));
    });
    return err;
  }

  it('reaches STS and a virtual-hosted bucket through HTTPS_PROXY, without a warning', async () => {
    await expectEmptyBucket({ QUORATE_S3_ADDRESSING: 'virtual' });
    expect([...tunnels]).to.deep.equal(['localhost', 'bucket.localhost']);
    expect([...requests]).to.deep.equal(['bucket.localhost/']);
  });

  it('connects directly to the hosts in NO_PROXY', async () => {
    await expectEmptyBucket({ NO_PROXY: 'other.localhost,localhost' });
    expect([...tunnels]).to.deep.equal([]);
    expect([...requests]).to.deep.equal(['localhost/bucket/']);
  });

  it('needs no usable proxy for the hosts in NO_PROXY', async () => {
    await expectEmptyBucket({
      HTTPS_PROXY: `socks5://${host}:${proxyPort}`,
      NO_PROXY: 'localhost',
    });
    expect([...requests]).to.deep.equal(['localhost/bucket/']);
  });

  it('says that the proxy has refused it', async () => {
    const warning = await readFirstWarning({ ...variables, HTTPS_PROXY: `${host}:${proxyPort}` });
    expect(warning).to.match(/Proxy.*407/);
  });

  it('D583: exits with code 2 without credentials, but retries a named source that fails at the start', async () => {
    await new QuorateCommand().expect(list, 2, /needs AWS_ACCESS_KEY_ID .* a profile or a role/);
    roles.isRefusing = true;
    const instance = { ...roles.getVariables('instance'), AWS_EC2_METADATA_DISABLED: 'false' };
    for (const source of [roles.getVariables('container'), instance])
      expect(await readFirstWarning(source)).to.match(/cannot get AWS credentials.*next attempt/);
  });
});

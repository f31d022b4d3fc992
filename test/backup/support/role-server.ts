/** A mock of the three services that issue the credentials of a role: STS, a container agent, and EC2's IMDSv2. */
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { formatErrorXml, type Fault } from './bucket-server.js';

export const roleKinds = ['web identity', 'container', 'instance'] as const;
export const credentialLifetimeMs = 3_600_000;

type Reply = readonly [status: number, body: string];
const refusal: Reply = [
  403,
  '<ErrorResponse><Error><Code>AccessDenied</Code><Message>Not authorized</Message></Error></ErrorResponse>',
];

export class RoleServer {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-role-'));
  /** The expiry time of each issued access key, by its id. */
  readonly expiries = new Map<string, number>();
  isRefusing = false;
  readonly server = createServer((request, response) => {
    void text(request).then((form) => {
      const [status, body] = this.isRefusing ? refusal : this.answer(request, form);
      response.writeHead(status).end(body);
    });
  });
  private readonly tokenFile = join(this.directory, 'token');
  private token = 'token';
  private issued = 0;

  async start(): Promise<void> {
    this.rotateToken();
    await once(this.server.listen(0, '127.0.0.1'), 'listening');
  }

  close(): void {
    this.server.close();
    this.server.closeAllConnections();
    rmSync(this.directory, { recursive: true });
  }

  /** Replaces the pod's token, as the kubelet does. The old one is no longer accepted. */
  rotateToken(): void {
    writeFileSync(this.tokenFile, (this.token += 'x'));
  }

  /** Returns the environment variables that lead the provider chain to this mock. */
  getVariables(kind: (typeof roleKinds)[number]): Readonly<Record<string, string>> {
    const url = `http://127.0.0.1:${(this.server.address() as AddressInfo).port}`;
    switch (kind) {
      case 'web identity':
        return {
          AWS_ROLE_ARN: 'arn:aws:iam::123456789012:role/backup',
          AWS_WEB_IDENTITY_TOKEN_FILE: this.tokenFile,
          AWS_ENDPOINT_URL_STS: url,
        };
      case 'container':
        return {
          AWS_CONTAINER_CREDENTIALS_FULL_URI: `${url}/container`,
          AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: this.tokenFile,
        };
      case 'instance':
        return { AWS_EC2_METADATA_SERVICE_ENDPOINT: url, AWS_EC2_METADATA_DISABLED: '' };
    }
  }

  /** Returns S3's refusal of a request, unless it carries current credentials of this mock. */
  checkCredentials({ headers }: IncomingMessage): Fault | undefined {
    const id = /Credential=(\w+)/.exec(headers.authorization ?? '')?.[1] ?? '';
    const isValid =
      Date.now() < (this.expiries.get(id) ?? 0) &&
      headers['x-amz-security-token'] === `session-${id}`;
    return isValid ? undefined : { status: 400, body: formatErrorXml('ExpiredToken') };
  }

  private answer({ url = '', headers }: IncomingMessage, form: string): Reply {
    if (url === '/latest/api/token') return [200, this.token];
    const token =
      new URLSearchParams(form).get('WebIdentityToken') ??
      headers.authorization ??
      headers['x-aws-ec2-metadata-token'];
    if (token !== this.token) return refusal;
    if (url.endsWith('/security-credentials/')) return [200, 'backup'];
    const id = `key${++this.issued}`;
    const expiry = new Date(Date.now() + credentialLifetimeMs);
    this.expiries.set(id, expiry.getTime());
    const key = { AccessKeyId: id, SecretAccessKey: 'secret', Expiration: expiry.toISOString() };
    if (url !== '/') return [200, JSON.stringify({ ...key, Token: `session-${id}` })];
    const Credentials = formatXml({ ...key, SessionToken: `session-${id}` });
    const result = formatXml({ AssumeRoleWithWebIdentityResult: formatXml({ Credentials }) });
    return [200, formatXml({ AssumeRoleWithWebIdentityResponse: result })];
  }
}

function formatXml(elements: Readonly<Record<string, string>>): string {
  return Object.entries(elements)
    .map(([name, content]) => `<${name}>${content}</${name}>`)
    .join('');
}

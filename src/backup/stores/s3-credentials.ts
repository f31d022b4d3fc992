/**
 * Provides the credentials for each S3 request. An access key in the environment comes first.
 * Otherwise the provider chain of AWS' SDK finds a profile or a role, and renews the role's
 * credentials before they expire.
 */
import { Readable } from 'node:stream';
import { UsageError } from '../../runtime/command-errors.js';
import { messageOf } from '../../runtime/errors.js';
import type { HttpClient, HttpRequest } from './s3-http.js';
import { S3Failure } from './s3-replies.js';
import { readVariable, type Environment } from './s3-settings.js';
import type { Credentials } from './s3-signature.js';

/** Each of these variables names a source of credentials. */
const sourceVariables = [
  'AWS_PROFILE',
  'AWS_WEB_IDENTITY_TOKEN_FILE',
  'AWS_CONTAINER_CREDENTIALS_FULL_URI',
  'AWS_CONTAINER_CREDENTIALS_RELATIVE_URI',
];

/**
 * True once the provider chain has returned credentials in this process. The flag is global, because
 * `backup run` opens a new store for each round.
 */
let hasFoundCredentials = false;

export class CredentialSource {
  private readonly fixed: Credentials | undefined;
  /** The variable that says where the credentials come from, if there is one. */
  private readonly sourceVariable: string | undefined;
  private readonly region: string;
  private readonly http: HttpClient;
  private readonly warn: (line: string) => void;
  /** The credentials in use. They come from `chain`, which is the AWS SDK's credential provider chain. */
  private current: Credentials | undefined;
  private chain: Promise<() => Promise<Credentials>> | undefined;

  /** Throws UsageError if the environment has half of an access key. The chain itself reads `process.env`. */
  constructor(
    environment: Environment,
    region: string,
    http: HttpClient,
    warn: (line: string) => void,
  ) {
    this.fixed = readAccessKey(environment);
    this.sourceVariable = findSourceVariable(environment);
    this.region = region;
    this.http = http;
    this.warn = warn;
  }

  /**
   * Rejects with UsageError if no credentials are configured, which ends `backup run`. If a variable
   * names the source, or it has worked before, its failure is a transient S3Failure instead.
   */
  async get(): Promise<Credentials> {
    if (this.fixed !== undefined) return this.fixed;
    const provide = await (this.chain ??= this.loadChain());
    try {
      const credentials = await provide();
      hasFoundCredentials = true;
      this.current = credentials;
      return credentials;
    } catch (error) {
      this.discard();
      throw this.explainFailure(error);
    }
  }

  /** False if the credentials come from the environment, which cannot change. */
  get isRenewable(): boolean {
    return this.fixed === undefined;
  }

  /**
   * Asks the source again after S3 has refused these credentials, because the SDK keeps a key without an
   * expiry for ever. Returns undefined if the source has no others. Rejects like `get`.
   */
  async replace(refused: Credentials): Promise<Credentials | undefined> {
    // Requests that are refused together share one new chain.
    if (this.current !== undefined && areEqual(this.current, refused)) this.discard();
    const credentials = await this.get();
    return areEqual(credentials, refused) ? undefined : credentials;
  }

  private discard(): void {
    this.chain = undefined;
    this.current = undefined;
  }

  private explainFailure(error: unknown): Error {
    const isExhausted = error instanceof Error && error.name === 'CredentialsProviderError';
    if (isExhausted && this.sourceVariable === undefined && !hasFoundCredentials)
      return new UsageError(
        'S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile or a role (docs/operate/s3.md): ' +
          messageOf(error),
      );
    const source = this.sourceVariable === undefined ? '' : ` with ${this.sourceVariable}`;
    return new S3Failure(`cannot get AWS credentials${source}: ${messageOf(error)}`, true);
  }

  private async loadChain(): Promise<() => Promise<Credentials>> {
    // On Node 20, the SDK warns that its later versions need Node 22. That does not concern users,
    // because the build bundles this version.
    process.env['AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED'] = 'true';
    const { defaultProvider } = await import('./aws-provider.js');
    const ignore = (): void => undefined;
    const warn = (line: unknown): void => {
      this.warn(`warning: ${String(line)}`);
    };
    const requestHandler = { handle: (request: SdkRequest) => sendForSdk(this.http, request) };
    return defaultProvider({
      // Another program may replace the keys in a profile.
      ignoreCache: true,
      // The store retries a failure itself, and warns about it.
      maxRetries: 0,
      logger: { debug: ignore, info: ignore, warn, error: warn },
      // STS and single sign-on use the proxy. The metadata services are local, and never do.
      clientConfig: { requestHandler },
      parentClientConfig: { requestHandler, region: this.region },
    });
  }
}

function areEqual(a: Credentials, b: Credentials): boolean {
  return (
    a.accessKeyId === b.accessKeyId &&
    a.secretAccessKey === b.secretAccessKey &&
    a.sessionToken === b.sessionToken
  );
}

function findSourceVariable(environment: Environment): string | undefined {
  const named = sourceVariables.find((name) => readVariable(environment, name) !== undefined);
  const expectsInstanceRole = environment['AWS_EC2_METADATA_DISABLED'] === 'false';
  return named ?? (expectsInstanceRole ? 'AWS_EC2_METADATA_DISABLED=false' : undefined);
}

function readAccessKey(environment: Environment): Credentials | undefined {
  const accessKeyId = readVariable(environment, 'AWS_ACCESS_KEY_ID');
  const secretAccessKey = readVariable(environment, 'AWS_SECRET_ACCESS_KEY');
  if (accessKeyId === undefined && secretAccessKey === undefined) return undefined;
  if (accessKeyId === undefined || secretAccessKey === undefined)
    throw new UsageError('set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither');
  return {
    accessKeyId,
    secretAccessKey,
    sessionToken: readVariable(environment, 'AWS_SESSION_TOKEN'),
  };
}

/** A request as the SDK passes it to its `requestHandler`. */
interface SdkRequest extends Omit<HttpRequest, 'url'> {
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
  readonly query?: Record<string, string>;
}

async function sendForSdk(
  http: HttpClient,
  request: SdkRequest,
): Promise<{ readonly response: object }> {
  const { protocol, hostname, port, path, query } = request;
  const url = new URL(`${protocol}//${hostname}:${port ?? ''}${path}`);
  url.search = new URLSearchParams(query).toString();
  const { status, headers, body } = await http.send({ ...request, url });
  return {
    response: {
      statusCode: status,
      headers: Object.fromEntries(headers),
      body: Readable.from(body),
    },
  };
}

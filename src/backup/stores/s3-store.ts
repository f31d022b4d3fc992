/** Stores backups in a bucket of Amazon S3 or of an S3-compatible service. */
import { createHash } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { UsageError } from '../../command-errors.js';
import {
  parseErrorCode,
  createNetworkFailure,
  parseListingPage,
  S3Failure,
  createServiceFailure,
  type S3Reply,
} from './s3-replies.js';
import { escapeUri, signRequest, type Credentials } from './s3-signature.js';
import type { BackupStore } from './store.js';

/** How long a request is retried after its first failure. */
const retryMsMax = 5 * 60_000;
/**
 * A shorter retry period. It applies until the service has replied once, and to the cleanup after
 * another request has run out of retries.
 */
const shortRetryMsMax = 10_000;
const [firstBackoffMs, backoffMsMax] = [100, 15_000];
/** The timeout of a single HTTP request. */
const requestTimeoutMs = 120_000;

type Environment = Readonly<Record<string, string | undefined>>;

/** The clock, timer and warning output that the retry loop uses. Tests replace them. */
export interface RetryEnvironment {
  monotonicMs(): number;
  pause(ms: number): Promise<void>;
  warn(line: string): void;
}

/** Returns the real clock and timer. Once `signal` is aborted, a failed request is not retried. */
export function createRetryEnvironment(signal?: AbortSignal): RetryEnvironment {
  return {
    monotonicMs: () => performance.now(),
    pause: (ms) => sleep(ms, undefined, { signal }),
    warn: console.error,
  };
}

interface S3Request {
  readonly method: 'GET' | 'PUT' | 'DELETE';
  /** A file path relative to the store, or the directory that `query` lists. */
  readonly path: string;
  readonly query?: Readonly<Record<string, string>>;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array;
}

export class S3Store implements BackupStore {
  readonly name: string;
  readonly bucketUrl: string;
  /** The prefix of all object keys. It is empty or ends with a slash. */
  private readonly objectKeyPrefix: string;
  private readonly credentials: Credentials;
  private readonly retryEnvironment: RetryEnvironment;
  private hasServiceReplied = false;
  private hasExhaustedRetries = false;

  /**
   * `name` is s3://BUCKET/PATH. Throws UsageError if it is malformed, or if the environment has no
   * credentials.
   */
  constructor(name: string, environment: Environment, host = createRetryEnvironment()) {
    const [, bucket, path = ''] = /^s3:\/\/([a-z0-9][a-z0-9.-]+)(?:\/(.*))?$/.exec(name) ?? [];
    // Paths with '.' or '..' are rejected, because URLs resolve these segments and listings do not.
    if (bucket === undefined || /(^|\/)\.\.?(\/|$)|^\//.test(path))
      throw new UsageError(`'${name}' must be s3://BUCKET or s3://BUCKET/PATH`);
    const readFirstVariable = (...names: readonly string[]): string | undefined =>
      names.map((each) => environment[each]?.trim()).find((value) => (value ?? '') !== '');
    const accessKeyId = readFirstVariable('AWS_ACCESS_KEY_ID');
    const secretAccessKey = readFirstVariable('AWS_SECRET_ACCESS_KEY');
    if (accessKeyId === undefined || secretAccessKey === undefined)
      throw new UsageError(
        `${name} needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY: profiles and instance roles are not read`,
      );
    const region = readFirstVariable('AWS_REGION', 'AWS_DEFAULT_REGION') ?? 'us-east-1';
    const service =
      readFirstVariable('AWS_ENDPOINT_URL_S3', 'AWS_ENDPOINT_URL') ?? `s3.${region}.amazonaws.com`;
    const endpoint = service.includes('://') ? service : `https://${service}`;
    if (!/^https?:\/\/[^/]/i.test(endpoint) || !URL.canParse(endpoint))
      throw new UsageError(
        `'${service}' is not a valid S3 endpoint: check AWS_ENDPOINT_URL and AWS_REGION`,
      );
    const sessionToken = readFirstVariable('AWS_SESSION_TOKEN');
    this.name = name;
    this.bucketUrl = `${endpoint.replace(/\/+$/, '')}/${bucket}`;
    this.objectKeyPrefix = path === '' ? '' : `${path.replace(/\/+$/, '')}/`;
    this.credentials = { accessKeyId, secretAccessKey, sessionToken, region };
    this.retryEnvironment = host;
  }

  async list(directory: string): Promise<ReadonlyMap<string, number>> {
    const path = directory === '' ? '' : `${directory}/`;
    const prefix = this.objectKeyPrefix + path;
    const found = new Map<string, number>();
    const tokens = new Set<string>();
    for (let token: string | undefined; ;) {
      const from = token === undefined ? {} : { 'continuation-token': token };
      const query = { ...from, delimiter: '/', 'list-type': '2', prefix };
      const { entries, next } = await this.sendWithRetries(
        { method: 'GET', path, query },
        (reply) => {
          const page = parseListingPage(reply);
          const isRepeated = page.next !== undefined && tokens.has(page.next);
          if (isRepeated || page.entries.some(([key]) => !key.startsWith(prefix)))
            throw new S3Failure('the reply does not match the requested listing', true);
          return page;
        },
      );
      // Skip the empty object that web consoles create to represent a directory.
      for (const [key, bytes] of entries)
        if (key !== prefix) found.set(key.slice(prefix.length), bytes);
      if (next === undefined) return found;
      tokens.add((token = next));
    }
  }

  read(
    path: string,
    part?: { readonly from: number; readonly length: number },
  ): Promise<Buffer | undefined> {
    const { from = 0, length = Infinity } = part ?? {};
    const headers = part === undefined ? {} : { range: `bytes=${from}-${from + length - 1}` };
    return this.sendWithRetries({ method: 'GET', path, headers }, (reply) => {
      if (reply.status === 206) return reply.body;
      // A proxy may ignore the Range header and return the whole object.
      if (reply.status === 200) return reply.body.subarray(from, from + length);
      // Status 416 means that the object ends before the requested range.
      if (reply.status === 416) return Buffer.alloc(0);
      if (isObjectNotFound(reply)) return undefined;
      throw createServiceFailure(reply);
    });
  }

  write(path: string, body: Uint8Array): Promise<void> {
    // Buckets with Object Lock reject an upload without this checksum.
    const md5 = createHash('md5').update(body).digest('base64');
    const headers = { 'content-md5': md5, 'content-type': 'application/octet-stream' };
    return this.sendWithRetries({ method: 'PUT', path, headers, body }, requireSuccess);
  }

  remove(path: string): Promise<void> {
    return this.sendWithRetries({ method: 'DELETE', path }, (reply) => {
      if (!isObjectNotFound(reply)) requireSuccess(reply);
    });
  }

  /**
   * Sends a request and retries transient failures with exponential backoff. The service may
   * execute a request twice.
   */
  private async sendWithRetries<T>(request: S3Request, accept: (reply: S3Reply) => T): Promise<T> {
    const { retryEnvironment } = this;
    const action = request.query === undefined ? request.method : 'LIST';
    let firstFailureMs: number | undefined;
    for (let backoffMs = firstBackoffMs; ; backoffMs = Math.min(2 * backoffMs, backoffMsMax))
      try {
        return accept(await this.send(request));
      } catch (error) {
        if (!(error instanceof S3Failure)) throw error;
        const text = `${this.name}: ${action} ${request.path || '/'}: ${error.message}`;
        if (!error.isTransient) throw new Error(text, { cause: error });
        firstFailureMs ??= retryEnvironment.monotonicMs();
        const failingMs = retryEnvironment.monotonicMs() - firstFailureMs;
        if (
          failingMs >=
          (this.hasServiceReplied && !this.hasExhaustedRetries ? retryMsMax : shortRetryMsMax)
        ) {
          this.hasExhaustedRetries = true;
          throw new Error(`${text} (given up after ${Math.round(failingMs / 1000)} s)`, {
            cause: error,
          });
        }
        retryEnvironment.warn(`warning: ${text} (next attempt in ${backoffMs / 1000} s)`);
        await retryEnvironment.pause(backoffMs);
      }
  }

  private async send({ method, path, query, headers = {}, body }: S3Request): Promise<S3Reply> {
    const key = (this.objectKeyPrefix + path).split('/').map(escapeUri).join('/');
    const pairs = Object.entries(query ?? {}).map(([name, value]) => `${name}=${escapeUri(value)}`);
    const url = new URL(`${this.bucketUrl}/${query ? `?${pairs.join('&')}` : key}`);
    const signed = await signRequest({ method, url, headers, body }, this.credentials, Date.now());
    try {
      const response = await fetch(url, {
        method,
        headers: signed,
        body: body ?? null,
        // Redirects are not followed: the signature is valid for one host, and the session token
        // must not reach another.
        redirect: 'manual',
        signal: AbortSignal.timeout(requestTimeoutMs),
      });
      this.hasServiceReplied = true;
      const content = Buffer.from(await response.arrayBuffer());
      return { status: response.status, headers: response.headers, body: content };
    } catch (error) {
      throw createNetworkFailure(error, url.origin);
    }
  }
}

function isObjectNotFound(reply: S3Reply): boolean {
  return reply.status === 404 && parseErrorCode(reply) !== 'NoSuchBucket';
}

function requireSuccess(reply: S3Reply): void {
  if (reply.status >= 300 || parseErrorCode(reply) !== undefined) throw createServiceFailure(reply);
}

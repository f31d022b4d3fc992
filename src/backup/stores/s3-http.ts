/** Sends HTTP requests to S3 and STS, directly or through the proxy that HTTPS_PROXY names. */
import { Client, EnvHttpProxyAgent, fetch } from 'undici';
import { lookupServer } from '../../runtime/network/lookup.js';
import { UsageError } from '../../runtime/command-errors.js';
import { createNetworkFailure, type S3Reply } from './s3-replies.js';
import { parseHttpUrl, readVariable, type Environment } from './s3-settings.js';

/** The time limit of any request but a download, and the longest silence during a download. */
const requestTimeoutMs = 120_000;
/**
 * The time limit of a download that makes progress. A restore shares the link between many
 * downloads, so each one takes far longer than it does in a verification.
 */
const downloadTimeoutMs = 30 * 60_000;

/**
 * Stands in for a malformed or unsupported proxy, such as a SOCKS one. It fails without opening a
 * connection. Undici still applies NO_PROXY, so only the requests that need the proxy fail.
 */
const unusableProxy: EnvHttpProxyAgent.Options = {
  httpsProxy: 'http://proxy.invalid',
  clientFactory: (origin) =>
    new Client(origin, {
      connect: (_, callback) => {
        // The message omits the variable's value, which may contain a password.
        const message =
          'HTTPS_PROXY must be http://HOST:PORT or https://HOST:PORT: correct it, or list the host in NO_PROXY';
        callback(new UsageError(message), null);
      },
    }),
};

export interface HttpRequest {
  readonly method: string;
  readonly url: URL;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array | string | undefined;
}

export class HttpClient {
  private readonly dispatcher: EnvHttpProxyAgent;

  constructor(environment: Environment) {
    const proxy = readVariable(environment, 'https_proxy', 'HTTPS_PROXY');
    const httpsProxy = proxy === undefined ? '' : parseHttpUrl(proxy, 'http')?.href;
    this.dispatcher = new EnvHttpProxyAgent({
      httpProxy: '',
      ...(httpsProxy === undefined ? unusableProxy : { httpsProxy }),
      noProxy: readVariable(environment, 'no_proxy', 'NO_PROXY') ?? '',
      connect: { lookup: lookupServer },
      proxyTls: { lookup: lookupServer },
      headersTimeout: requestTimeoutMs,
      bodyTimeout: requestTimeoutMs,
    });
  }

  /**
   * Returns the whole reply, whatever its status, or rejects with S3Failure. Calls `onHeaders` when
   * the reply begins. Rejects with UsageError if the request needs the proxy, and that is unusable.
   */
  async send(
    { method, url, headers, body }: HttpRequest,
    onHeaders?: () => void,
  ): Promise<S3Reply> {
    const timeout = new AbortController();
    const timeoutMs = method === 'GET' ? downloadTimeoutMs : requestTimeoutMs;
    const timer = setTimeout(() => {
      timeout.abort(new Error(`timeout after ${timeoutMs / 1000} s`));
    }, timeoutMs);
    try {
      const response = await fetch(url, {
        method,
        headers,
        body: body ?? null,
        dispatcher: this.dispatcher,
        // Redirects are not followed: the signature is valid for one host, and the session token
        // must not reach another.
        redirect: 'manual',
        signal: timeout.signal,
      });
      onHeaders?.();
      const content = Buffer.from(await response.arrayBuffer());
      return { status: response.status, headers: new Map(response.headers), body: content };
    } catch (error) {
      if (error instanceof Error && error.cause instanceof UsageError) throw error.cause;
      throw createNetworkFailure(error, url.origin);
    } finally {
      clearTimeout(timer);
    }
  }
}

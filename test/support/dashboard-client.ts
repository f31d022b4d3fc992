/** Calls the dashboard's JSON API as the page does, and lets tests send other requests too. */
import { request as requestHttp, type IncomingHttpHeaders } from 'node:http';
import { request as requestHttps } from 'node:https';
import { buffer } from 'node:stream/consumers';
import { gunzipSync } from 'node:zlib';
import type {
  Action,
  ActionResult,
  ErrorReply,
  Overview,
  Routes,
} from '../../src/dashboard/protocol.js';

export interface DashboardResponse {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly text: string;
  /** The size of the body on the wire. */
  readonly bytes: number;
}

/** A header that is undefined is left out. */
export type Headers = Readonly<Record<string, string | undefined>>;

export const base64 = (text: string): string => Buffer.from(text, 'latin1').toString('base64');

export class DashboardClient {
  private readonly address: string;
  private readonly token: string | undefined;
  /** The CA certificate of a node with TLS. */
  private readonly ca: string | undefined;

  constructor(address: string, { token, ca }: { token?: string; ca?: string } = {}) {
    this.address = address;
    this.token = token;
    this.ca = ca;
  }

  /** Sends a request such as 'GET api/slots'. The path is relative to /ui/, unless it starts with a slash. */
  send(route: string, body?: object | string, changes: Headers = {}): Promise<DashboardResponse> {
    const [method = '', path = ''] = route.split(' ');
    const origin = `${this.ca === undefined ? 'http' : 'https'}://${this.address}`;
    const headers = Object.entries({
      'x-quorate-dashboard': '1',
      'accept-encoding': 'gzip',
      authorization: this.token && `Bearer ${this.token}`,
      ...(method === 'POST' && { origin, 'content-type': 'application/json' }),
      ...changes,
    }).filter(([, value]) => value !== undefined);
    const options = {
      method,
      path: path.startsWith('/') ? path : `/ui/${path}`,
      headers: Object.fromEntries(headers),
      ...(this.ca !== undefined && { ca: this.ca, servername: 'node.quorate' }),
    };
    return new Promise((resolve, reject) => {
      (this.ca === undefined ? requestHttp : requestHttps)(origin, options, (response) => {
        buffer(response).then((raw) => {
          const text = response.headers['content-encoding'] === 'gzip' ? gunzipSync(raw) : raw;
          const { statusCode: status = 0 } = response;
          resolve({ status, headers: response.headers, text: text.toString(), bytes: raw.length });
        }, reject);
      })
        .on('error', reject)
        .end(typeof body === 'object' ? JSON.stringify(body) : body);
    });
  }

  /** Returns the reply, or throws if the request fails. */
  async call<Name extends keyof Routes>(
    route: Name,
    body?: object,
    query = '',
  ): Promise<Routes[Name]['reply']> {
    const { status, text } = await this.send(`${route}${query}`, body);
    if (status !== 200) throw new Error(`${route} ${JSON.stringify(body)}: ${status} ${text}`);
    return JSON.parse(text) as Routes[Name]['reply'];
  }

  /** Returns 'ok', or the error as 'kind: message'. */
  async outcome(route: string, body?: object | string, changes: Headers = {}): Promise<string> {
    const { status, text } = await this.send(route, body, changes);
    if (status === 200) return 'ok';
    const { kind, message } = (JSON.parse(text) as ErrorReply).error;
    return `${kind}: ${message}`;
  }

  async overview(): Promise<Overview> {
    const reply = await this.call('GET api/overview');
    if (reply.kind === 'waiting') throw new Error(reply.reason);
    return reply;
  }

  /** Previews an action, and returns the request that confirms it. */
  async prepare(action: Action): Promise<object> {
    const { digest, idToType } = await this.call('POST api/preview', { action });
    return { action, digest, ...(idToType !== null && { typedId: idToType }) };
  }

  async execute(action: Action): Promise<ActionResult> {
    return this.call('POST api/confirm', await this.prepare(action));
  }
}

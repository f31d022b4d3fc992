/** Calls KV.Watch with plain grpc-js, as a generated client does, and records what arrives. */
import type { Client, ClientReadableStream, ServiceError } from '@grpc/grpc-js';
import { Metadata, status } from '@grpc/grpc-js';
import { KeyEventKind, type KeyWatchReply, type KeyWatchRequest } from '../../../proto/messages.js';
import { rpc } from '../../../src/wire/rpc.js';
import { bytes, text } from '../support/fixture.js';

export type WatchOptions = Omit<KeyWatchRequest, 'key'> & {
  readonly key: string;
  readonly accessToken?: string;
  readonly deadline?: number;
};

const kindNames = Object.keys(KeyEventKind).map((name) => name.toLowerCase());
const waitMsMax = 30_000;

export class GrpcWatch {
  /** One line for each event, such as "put a 1", with at most 20 characters of its value. */
  readonly events: string[] = [];
  token: Uint8Array | undefined;
  /** The name of the final status and its message. */
  error: string | undefined;
  readonly stream: ClientReadableStream<KeyWatchReply>;
  private onChange = (): void => undefined;

  constructor(client: Client, { key, accessToken, deadline, ...request }: WatchOptions) {
    const metadata = new Metadata();
    if (accessToken !== undefined) metadata.set('authorization', `Bearer ${accessToken}`);
    this.stream = client.makeServerStreamRequest(
      rpc.watch.path,
      (message: KeyWatchRequest) => Buffer.from(rpc.watch.request.encode(message)),
      (message) => rpc.watch.reply.decode(message),
      { ...request, key: bytes(key) },
      metadata,
      deadline === undefined ? {} : { deadline },
    );
    this.stream.on('data', ({ events = [], resumeToken }: KeyWatchReply) => {
      for (const { kind, kv } of events)
        this.events.push(
          [kindNames[kind], text(kv?.key), text(kv?.value.subarray(0, 20))].join(' ').trim(),
        );
      if (resumeToken !== undefined && resumeToken.length > 0) this.token = resumeToken;
      this.onChange();
    });
    this.stream.on('error', ({ code, details }: ServiceError) => {
      this.error = `${status[code]}: ${details}`;
      this.onChange();
    });
  }

  async established(): Promise<this> {
    await this.until(() => this.token !== undefined);
    return this;
  }

  async received(event: string): Promise<void> {
    await this.until(() => this.events.includes(event));
  }

  async failure(): Promise<string | undefined> {
    await this.until(() => this.error !== undefined);
    return this.error;
  }

  until(isDone: () => boolean): Promise<void> {
    return new Promise((resolve, reject) => {
      const giveUp = (): void => {
        const state = `${this.events.length} events, the last: ${this.events.slice(-5).join(', ')}`;
        reject(new Error(`${this.error ?? 'the watch is still waiting'} (${state})`));
      };
      const timer = setTimeout(giveUp, waitMsMax);
      this.onChange = () => {
        if (isDone()) resolve();
        else if (this.error === undefined) return;
        else giveUp();
        clearTimeout(timer);
      };
      this.onChange();
    });
  }
}

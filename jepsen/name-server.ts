/**
 * A DNS server for tests, with the faults of real ones: a name can answer late, not at all, or with
 * the address of another machine. It forwards nothing, so a name without a record does not exist.
 */
import { createSocket, type RemoteInfo, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { isIPv4 } from 'node:net';
import { AUTHORITATIVE_ANSWER, decode, encode, RECURSION_AVAILABLE } from 'dns-packet';

/** What the server does when it is asked for a name. */
export type NameRecord =
  | { readonly kind: 'addresses'; readonly addresses: readonly string[]; readonly delayMs?: number }
  | { readonly kind: 'silent' };

/** The response code NXDOMAIN. */
const unknownName = 3;

export class NameServer {
  /** The records by lower-case name, without a final dot. A test may change them at any time. */
  readonly records = new Map<string, NameRecord>();
  /** How often each name was asked for. */
  readonly queryCounts = new Map<string, number>();
  /** The server ignores questions of these types, as some home routers do with `AAAA`. */
  readonly ignoredTypes = new Set<string>();
  private readonly socket: Socket;
  private readonly lateReplies = new Set<NodeJS.Timeout>();

  private constructor(socket: Socket) {
    this.socket = socket;
    socket.on('message', (query, sender) => {
      this.answer(query, sender);
    });
  }

  /** Listens on an IPv4 address. Port 0 takes a free port. */
  static async start(host: string, port = 53): Promise<NameServer> {
    const socket = createSocket('udp4').bind(port, host);
    await once(socket, 'listening');
    return new NameServer(socket);
  }

  get port(): number {
    return this.socket.address().port;
  }

  /** Lets the name resolve at once to these addresses. */
  point(name: string, ...addresses: string[]): void {
    this.records.set(name, { kind: 'addresses', addresses });
  }

  close(): void {
    for (const timer of this.lateReplies) clearTimeout(timer);
    this.socket.close();
  }

  private answer(query: Buffer, sender: RemoteInfo): void {
    const { id, questions = [] } = decode(query);
    const [question] = questions;
    if (question === undefined) return;
    const name = question.name.toLowerCase();
    this.queryCounts.set(name, (this.queryCounts.get(name) ?? 0) + 1);
    const record = this.records.get(name);
    if (record?.kind === 'silent' || this.ignoredTypes.has(question.type)) return;
    const answers = (record?.addresses ?? [])
      .map((data) => ({ type: isIPv4(data) ? 'A' : 'AAAA', name: question.name, data }) as const)
      .filter(({ type }) => type === question.type);
    const flags =
      AUTHORITATIVE_ANSWER | RECURSION_AVAILABLE | (record === undefined ? unknownName : 0);
    const reply = encode({ type: 'response', id, flags, questions, answers });
    const timer = setTimeout(() => {
      this.lateReplies.delete(timer);
      this.socket.send(reply, sender.port, sender.address);
    }, record?.delayMs ?? 0);
    this.lateReplies.add(timer);
  }
}

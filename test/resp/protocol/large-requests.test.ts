import { expect } from 'chai';
import {
  decodeLargeRequest,
  encodeCommands,
  encodeReplies,
} from '../../../src/resp/protocol/large-requests.js';
import { bulk, encodeReply, noReply, ok } from '../../../src/resp/protocol/reply.js';
import { WorkMeter } from '../../../src/shard/values/work-meter.js';
import { rpc } from '../../../src/wire/rpc.js';

describe('the codec of large forwarded jobs', () => {
  const codec = rpc.command.request;

  it('agrees with the generated codec, and yields within one command', async () => {
    const lengths = [0, 1, 127, 128, 16_383, 16_384, 2 ** 21];
    const commands = [
      lengths.map((length) => Buffer.alloc(length, length)),
      [],
      new Array<Buffer>(20_000).fill(Buffer.from('x')),
    ];
    const messages = commands.map((words) => ({ words }));
    const expected = codec.encode({ commands: messages });
    let pauses = 0;
    const work = new WorkMeter(() => Promise.resolve(void pauses++));
    expect((await encodeCommands(commands, work)).equals(expected)).to.equal(true);
    const rest = {
      header: { mapVersion: 3 },
      waitedMs: 2 ** 40,
      cachedScripts: [1],
      watchedAt: ['a'],
    };
    const [request, decoded] = await decodeLargeRequest(
      codec.encode({ commands: messages, ...rest }),
      work,
    );
    expect(request).to.deep.equal(codec.decode(codec.encode(rest)));
    expect(pauses).to.equal(6);
    expect((await encodeCommands(decoded, work)).equals(expected)).to.equal(true);
  });

  it('D280: encodes replies like the generated codec, and yields within a large one', async () => {
    const header = { mapVersion: 3 };
    const large = { kind: 'encoded', bytes: Buffer.alloc(2 ** 23 + 1, 'abc') } as const;
    const replies = [ok, noReply, bulk(Buffer.alloc(200)), large, ok];
    const contents = replies.map((reply) => encodeReply(reply, 2));
    let pauses = 0;
    const work = new WorkMeter(() => Promise.resolve(void pauses++));
    const encoded = await encodeReplies(header, replies, 2, work);
    expect(encoded.equals(rpc.command.reply.encode({ header, replies: contents }))).to.equal(true);
    expect(pauses).to.be.at.least(4);
    expect(contents[3]?.buffer === large.bytes.buffer, 'a large reply is not copied').to.equal(
      true,
    );
  });

  it('rejects a malformed request', async () => {
    for (const hex of ['12', '1205', '12020a051801', '17', `12${'ff'.repeat(11)}`]) {
      const decoding = decodeLargeRequest(
        Buffer.from(hex, 'hex'),
        new WorkMeter(() => Promise.resolve()),
      );
      expect(await decoding.catch((error: unknown) => error), hex).to.include({
        code: 'KV_INVALID',
      });
    }
  });
});

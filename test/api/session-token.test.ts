import { expect } from 'chai';
import { createCodec } from '../../proto/definitions.js';
import type { SessionTokenMessage, SlotPositionMessage } from '../../proto/messages.js';
import { decodeToken, buildReplyToken } from '../../src/router/messages/session-token.js';
import { KvError } from '../../src/runtime/errors.js';
import { slot } from '../../src/slots/slot.js';
import type { SlotPosition } from '../../src/shard/reads/slot-position.js';

const codec = createCodec<SessionTokenMessage>('quorate.v1.SessionToken');
const position = (fields: Partial<SlotPositionMessage>): SlotPositionMessage => ({
  slot: 1,
  epoch: 1,
  revision: 1,
  logTimeMs: 0,
  ...fields,
});

function tokenOf(clusterId: string, ...positions: SlotPositionMessage[]): { token: Uint8Array } {
  return { token: codec.encode({ clusterId, positions }) };
}

function refusal(run: () => unknown): KvError {
  try {
    run();
  } catch (error) {
    if (error instanceof KvError) return error;
    throw error;
  }
  throw new Error('it was not refused');
}

describe("a node's handling of session tokens (per-slot revisions that a client has seen, for read-your-writes)", () => {
  it('D24: treats an empty token as a client that has seen nothing', () => {
    for (const header of [undefined, null, {}, { token: new Uint8Array() }])
      expect(decodeToken(header, 'here').size).to.equal(0);
  });

  it('D24: rejects a token from another cluster with an error that names both clusters', () => {
    const error = refusal(() => decodeToken(tokenOf('there', position({})), 'here'));
    expect(error).to.include({ code: 'KV_TOKEN_MISMATCH', outcome: 'notApplied' });
    expect(error.message).to.include("'there'").and.include("'here'");
    expect(refusal(() => decodeToken(tokenOf('there'), 'here')).code, 'without positions').to.equal(
      'KV_TOKEN_MISMATCH',
    );
  });

  it('D24: decodes to the newest position of each slot, and can be restricted to the slot being read', () => {
    const header = tokenOf(
      'here',
      position({ epoch: 2, revision: 5 }),
      position({ revision: 9, logTimeMs: 7 }),
      position({ slot: 2 }),
    );
    const furthest = position({ epoch: 2, revision: 9, logTimeMs: 7 });
    expect([...decodeToken(header, 'here').values()]).to.deep.equal([
      furthest,
      position({ slot: 2 }),
    ]);
    expect([...decodeToken(header, 'here', slot(1)).values()]).to.deep.equal([furthest]);
  });

  it('rejects a malformed token or one with impossible positions', () => {
    const wrong = [
      { token: Buffer.from('nonsense') },
      tokenOf('here', position({ slot: 65_534 })),
      tokenOf('here', position({ revision: 2 ** 60 })),
    ];
    for (const header of wrong)
      expect(refusal(() => decodeToken(header, 'here')).code).to.equal('KV_INVALID');
  });

  it('D24: puts a token in a reply only if the client asks, with the cluster id and one position per slot', () => {
    const places = (): SlotPosition[] =>
      [3, 4].map((revision) => ({ ...position({ revision }), slot: slot(1) }));
    expect(buildReplyToken(undefined, 'here', places)).to.deep.equal({});
    expect(buildReplyToken({ returnToken: false }, 'here', places)).to.deep.equal({});
    const { token = new Uint8Array() } = buildReplyToken({ returnToken: true }, 'here', places);
    const { clusterId, positions } = codec.decode(token);
    expect(clusterId).to.equal('here');
    expect(positions.map(({ revision }) => revision)).to.deep.equal([4]);
  });
});

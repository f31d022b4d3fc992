import { expect } from 'chai';
import { createCodec } from '../../proto/definitions.js';
import type { CompareMessage, PutRequest } from '../../proto/messages.js';

describe('an absent protobuf field', () => {
  const compare = createCodec<CompareMessage>('quorate.v1.Compare');
  const key = Buffer.from('k');

  it('decodes an absent oneof member to null, unlike one that was sent', () => {
    const read = (message: CompareMessage): unknown => {
      const { exists, revision, value } = compare.decode(compare.encode(message));
      return { exists, revision, value };
    };
    const none = { exists: null, revision: null, value: null };
    expect(read({ key, exists: false })).to.deep.equal({ ...none, exists: false });
    expect(read({ key, revision: 0 })).to.deep.equal({ ...none, revision: 0 });
    expect(read({ key, value: Buffer.from('v') })).to.deep.equal({
      ...none,
      value: Buffer.from('v'),
    });
    expect(read({ key })).to.deep.equal(none);
  });

  it('decodes an absent optional field to null, and absent bytes to an empty buffer', () => {
    const put = createCodec<PutRequest>('quorate.v1.PutRequest');
    const { ifRevision, value } = put.decode(new Uint8Array());
    expect(ifRevision).to.equal(null);
    expect(value).to.deep.equal(Buffer.alloc(0));
  });
});

"""Claims a name, or prints its owner. Usage: python3 claim.py NAME OWNER"""
import sys

import grpc
from cluster import connect, new_session
from grpc_status import rpc_status
from quorate.v1 import errors_pb2
from quorate.v1 import kv_pb2 as pb


def read_detail(error):
    """Returns the node's ErrorDetail, or None if the error comes from gRPC itself."""
    status, detail = rpc_status.from_call(error), errors_pb2.ErrorDetail()
    return detail if status and any(each.Unpack(detail) for each in status.details) else None


key, owner = sys.argv[1].encode(), sys.argv[2].encode()
absent = pb.Compare(key=key, exists=False)
put = pb.Operation(put=pb.PutRequest(key=key, value=owner))
get = pb.Operation(get=pb.GetRequest(key=key))
txn = pb.TxnRequest(session=new_session(), compare=[absent], then=[put], **{"else": [get]})
try:
    reply = connect().Txn(txn)
    print("claimed" if reply.succeeded else f"taken by {reply.results[0].get.kv.value.decode()}")
except grpc.RpcError as error:
    detail = read_detail(error)
    print(detail.code if detail else error.code().name)
    sys.exit(1)

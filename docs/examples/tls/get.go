// Reads a key over TLS with the certificate of the user ann, as in docs/operate/security.md. First run protoc
// with --go_out and --go-grpc_out. In a module, prefix the import of quorate/v1 with the module path.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"

	pb "quorate/v1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

func main() {
	own, err := tls.LoadX509KeyPair("ann/tls.crt", "ann/tls.key")
	if err != nil {
		log.Fatal(err)
	}
	authority, err := os.ReadFile("ann/ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	secure := credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{own}, RootCAs: trusted, ServerName: "node.quorate",
	})
	connection, err := grpc.Dial("127.0.0.1:7410", grpc.WithTransportCredentials(secure))
	if err != nil {
		log.Fatal(err)
	}
	reply, err := pb.NewKVClient(connection).Get(context.Background(), &pb.GetRequest{Key: []byte("greeting")})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("Go got %s\n", reply.Kv.Value)
}

package drivers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"galoo.example/loadgen/galoopb/datapb"
	"galoo.example/loadgen/galoopb/valuepb"
	"galoo.example/loadgen/store"
)

// galoo makes one plain gRPC call per operation, over one connection per node. It uses the nodes in turn, so a node
// forwards the requests for shards that it does not lead. It neither batches nor retries.
type galoo struct {
	connections []*grpc.ClientConn
	calls       atomic.Uint64
}

// The size of HTTP/2's flow-control windows. Without a fixed one, grpc-go pings the server after every response.
const windowBytes = 16 << 20

// The location of a player's cell.
const cellFamily, cellQualifier = "profile", "data"

func openGaloo(addresses []string) (store.Economy, error) {
	g := &galoo{}
	for _, address := range addresses {
		connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
			grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes))
		if err != nil {
			return nil, err
		}
		g.connections = append(g.connections, connection)
	}
	return g, nil
}

func (g *galoo) node() datapb.DataClient {
	return datapb.NewDataClient(g.connections[g.calls.Add(1)%uint64(len(g.connections))])
}

func (g *galoo) Close() {
	for _, connection := range g.connections {
		connection.Close()
	}
}

// CreateSchema does nothing: the caller creates the game and the leaderboard `scores` with Galoo's command line.
func (g *galoo) CreateSchema(context.Context) error { return nil }

func markRetryable(err error) error {
	if code := status.Code(err); code == codes.ResourceExhausted || code == codes.Unavailable {
		return fmt.Errorf("%w: %w", store.ErrRetry, err)
	}
	return err
}

func (g *galoo) Append(ctx context.Context, player string, events []store.Event) error {
	request := &datapb.AppendRequest{Game: namespace, Events: make([]*valuepb.Event, len(events))}
	for i, e := range events {
		request.Events[i] = &valuepb.Event{PlayerId: player, EventTimeMs: e.TimeMs, EventType: e.Type, Properties: e.Properties}
	}
	response, err := g.node().Append(ctx, request)
	if err != nil {
		return markRetryable(err)
	}
	// The events of one player are in one shard.
	if len(response.Parts) == 1 {
		part := response.Parts[0]
		if int(part.GetAppended().GetCount()) == len(events) {
			return nil
		}
		if part.GetError().GetCode() == datapb.PartError_RETRY {
			return fmt.Errorf("%w: %s", store.ErrRetry, part.GetError().GetMessage())
		}
	}
	return fmt.Errorf("append of %d events failed: %v", len(events), response)
}

func (g *galoo) AppendMixed(ctx context.Context, players []string, events []store.Event) error {
	request := &datapb.AppendRequest{Game: namespace, Events: make([]*valuepb.Event, len(events))}
	for i, e := range events {
		request.Events[i] = &valuepb.Event{PlayerId: players[i], EventTimeMs: e.TimeMs, EventType: e.Type, Properties: e.Properties}
	}
	response, err := g.node().Append(ctx, request)
	if err != nil {
		return err
	}
	stored := 0
	for _, part := range response.Parts {
		stored += int(part.GetAppended().GetCount())
	}
	if stored != len(events) {
		return fmt.Errorf("append of %d events failed: %v", len(events), response)
	}
	return nil
}

func put(family, qualifier string, value *valuepb.Value) *valuepb.Mutation {
	return &valuepb.Mutation{Family: family, Qualifier: qualifier, Change: &valuepb.Mutation_Put{Put: value}}
}

func putCell(value string) *valuepb.Mutation {
	return put(cellFamily, cellQualifier, &valuepb.Value{Kind: &valuepb.Value_String_{String_: value}})
}

func integer(value int64) *valuepb.Value {
	return &valuepb.Value{Kind: &valuepb.Value_Int{Int: value}}
}

func (g *galoo) mutate(ctx context.Context, player string, mutations ...*valuepb.Mutation) error {
	response, err := g.node().Mutate(ctx, &datapb.MutateRequest{Game: namespace, PlayerId: player, Mutations: mutations})
	if err != nil {
		return markRetryable(err)
	}
	if response.GetMutated() == nil {
		return fmt.Errorf("write rejected: %v", response)
	}
	return nil
}

func (g *galoo) CreatePlayers(ctx context.Context, players []store.Player) error {
	for _, p := range players {
		gold, score := put("wallet", "gold", integer(p.Gold)), put("stats", "score", integer(p.Score))
		if err := g.mutate(ctx, p.ID, putCell(p.Cell), gold, score); err != nil {
			return err
		}
	}
	return nil
}

func (g *galoo) WriteCell(ctx context.Context, player, value string) error {
	return g.mutate(ctx, player, putCell(value))
}

func (g *galoo) ReadCell(ctx context.Context, player string) (string, error) {
	response, err := g.node().Get(ctx, &datapb.GetRequest{Game: namespace, PlayerId: player, Family: cellFamily, Qualifier: cellQualifier})
	if err != nil {
		return "", err
	}
	if len(response.Cells) != 1 {
		return "", fmt.Errorf("player %s has %d cells instead of 1", player, len(response.Cells))
	}
	return response.Cells[0].GetValue().GetString_(), nil
}

func (g *galoo) scan(ctx context.Context, request *datapb.ScanPlayerRequest) ([]store.Event, error) {
	stream, err := g.node().ScanPlayer(ctx, request)
	if err != nil {
		return nil, err
	}
	var events []store.Event
	for {
		response, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return events, nil
		}
		if err != nil {
			return nil, err
		}
		for _, stored := range response.Events {
			e := stored.GetEvent()
			events = append(events, store.Event{TimeMs: e.GetEventTimeMs(), Type: e.GetEventType(), Properties: e.GetProperties()})
		}
	}
}

func (g *galoo) Newest(ctx context.Context, player string, limit int) ([]store.Event, error) {
	return g.scan(ctx, &datapb.ScanPlayerRequest{Game: namespace, PlayerId: player, NewestFirst: true, Limit: uint64(limit)})
}

func (g *galoo) Range(ctx context.Context, player string, fromMs, toMs int64) ([]store.Event, error) {
	filter := &datapb.EventFilter{FromMs: &fromMs, ToMs: &toMs}
	return g.scan(ctx, &datapb.ScanPlayerRequest{Game: namespace, PlayerId: player, Filter: filter})
}

func addGold(player string, gold int64) *valuepb.PlayerWrite {
	change := &valuepb.Mutation_Increment{Increment: gold}
	mutation := &valuepb.Mutation{Family: "wallet", Qualifier: "gold", Change: change, Floor: new(int64)}
	return &valuepb.PlayerWrite{PlayerId: player, Mutations: []*valuepb.Mutation{mutation}}
}

func (g *galoo) Trade(ctx context.Context, payer, payee string, gold int64) error {
	writes := []*valuepb.PlayerWrite{addGold(payer, -gold), addGold(payee, gold)}
	response, err := g.node().Transact(ctx, &datapb.TransactRequest{Game: namespace, Writes: writes})
	if err == nil && response.GetCommitted() == nil {
		return fmt.Errorf("trade rejected: %v", response)
	}
	return err
}

func (g *galoo) WriteScore(ctx context.Context, player string, score int64) error {
	return g.mutate(ctx, player, put("stats", "score", integer(score)))
}

func (g *galoo) Rank(ctx context.Context, player string) (int64, error) {
	query := &datapb.ReadLeaderboardRequest_Around_{Around: &datapb.ReadLeaderboardRequest_Around{PlayerId: player}}
	response, err := g.node().ReadLeaderboard(ctx, &datapb.ReadLeaderboardRequest{Game: namespace, Leaderboard: "scores", Query: query})
	if err != nil {
		return 0, err
	}
	if len(response.Entries) != 1 {
		return 0, fmt.Errorf("player %s has %d leaderboard entries instead of 1", player, len(response.Entries))
	}
	return int64(response.Entries[0].Rank), nil
}

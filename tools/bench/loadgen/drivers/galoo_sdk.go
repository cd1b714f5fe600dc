package drivers

import (
	"context"
	"fmt"
	"os"

	sdk "galoo.example/galoo"

	"galoo.example/loadgen/store"
)

// galooSDK reads and writes the same cells as the driver galoo, through the Go SDK and the nodes' HTTP ports. It uses
// the SDK's default options, so every write has a random idempotency key, and transient failures are retried.
type galooSDK struct{ client *sdk.Client }

// For a secure cluster, GALOO_CA_CERT names the CA's certificate file, and GALOO_API_KEY contains a key.
func openGalooSDK(urls []string) (store.Rows, error) {
	ca, key := sdk.WithCAFile(os.Getenv("GALOO_CA_CERT")), sdk.WithAPIKey(os.Getenv("GALOO_API_KEY"))
	client, err := sdk.Connect(urls, namespace, ca, key)
	if err != nil {
		return nil, err
	}
	return galooSDK{client}, nil
}

func (g galooSDK) Close() { g.client.Close() }

// CreatePlayers writes only the cells.
func (g galooSDK) CreatePlayers(ctx context.Context, players []store.Player) error {
	for _, player := range players {
		if err := g.WriteCell(ctx, player.ID, player.Cell); err != nil {
			return err
		}
	}
	return nil
}

func (g galooSDK) WriteCell(ctx context.Context, player, value string) error {
	tx := g.client.Transaction()
	tx.Player(player).Put(cellFamily, cellQualifier, value)
	_, err := tx.Commit(ctx)
	return err
}

func (g galooSDK) ReadCell(ctx context.Context, player string) (string, error) {
	return g.readOnlyCell(ctx, player, sdk.Family(cellFamily), sdk.Qualifier(cellQualifier))
}

func (g galooSDK) ReadRow(ctx context.Context, player string) (string, error) {
	return g.readOnlyCell(ctx, player)
}

func (g galooSDK) readOnlyCell(ctx context.Context, player string, selection ...sdk.ReadOption) (string, error) {
	state, err := g.client.Get(ctx, player, selection...)
	if err != nil {
		return "", err
	}
	if len(state.Cells) != 1 {
		return "", fmt.Errorf("player %s has %d cells instead of 1", player, len(state.Cells))
	}
	// A value of another type becomes the empty string, which the workload reports as a wrong result.
	value, _ := state.Cells[0].Value.(string)
	return value, nil
}

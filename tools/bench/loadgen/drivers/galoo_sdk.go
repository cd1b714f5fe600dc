package drivers

import (
	"context"
	"fmt"

	sdk "galoo.example/galoo"

	"galoo.example/loadgen/store"
)

// galooSDK reads and writes the same cells as the driver galoo, through the Go SDK and the nodes' HTTP ports. It uses
// the SDK's default options, so every write has a random idempotency key, and transient failures are retried.
type galooSDK struct{ client *sdk.Client }

func openGalooSDK(addresses []string) (store.Cells, error) {
	urls := make([]string, len(addresses))
	for i, address := range addresses {
		urls[i] = "http://" + address
	}
	client, err := sdk.Connect(urls, namespace)
	if err != nil {
		return nil, err
	}
	return galooSDK{client}, nil
}

func (g galooSDK) Close() { g.client.Close() }

func (g galooSDK) WriteCell(ctx context.Context, player, value string) error {
	tx := g.client.Transaction()
	tx.Player(player).Put(cellFamily, cellQualifier, value)
	_, err := tx.Commit(ctx)
	return err
}

func (g galooSDK) ReadCell(ctx context.Context, player string) (string, error) {
	state, err := g.client.Get(ctx, player, sdk.Family(cellFamily), sdk.Qualifier(cellQualifier))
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

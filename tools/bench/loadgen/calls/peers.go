package calls

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"
)

// The call returns the rows of its last statement, or the number of rows that it has changed.
func sqlCall(pool *pgxpool.Pool, description []byte, arguments columns) (call, error) {
	var script struct {
		Statements []struct {
			Text       string
			Parameters []string
		}
	}
	if err := json.Unmarshal(description, &script); err != nil {
		return nil, err
	}
	parameters := make([][]argument, len(script.Statements))
	for i, statement := range script.Statements {
		for _, placeholder := range statement.Parameters {
			parameters[i] = append(parameters[i], arguments.bind(placeholder))
		}
	}

	return func(ctx context.Context, number int) (result any, err error) {
		for i, statement := range script.Statements {
			values := make([]any, len(parameters[i]))
			for j, parameter := range parameters[i] {
				values[j] = parameter(number)
			}
			// CollectRows also returns the error of Query.
			rows, _ := pool.Query(ctx, statement.Text, values...)
			result, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]any, error) { return row.Values() })
			if err != nil {
				return nil, err
			}
			if tag := rows.CommandTag(); !tag.Select() && len(result.([][]any)) == 0 {
				result = tag.RowsAffected()
			}
		}
		return result, nil
	}, nil
}

// The call is a pipeline of `depth` commands with consecutive arguments. A word may end in a placeholder.
func redisCall(client *redis.Client, description []byte, arguments columns) (call, error) {
	var command struct {
		Words []string
		Depth int
	}
	if err := json.Unmarshal(description, &command); err != nil {
		return nil, err
	}
	words := make([]argument, len(command.Words))
	for i, word := range command.Words {
		words[i] = arguments.bind(word)
		if prefix, digit, _ := strings.Cut(word, "$"); prefix != "" && digit != "" {
			suffix := arguments.bind("$" + digit)
			words[i] = func(number int) any { return prefix + suffix(number).(string) }
		}
	}

	return func(ctx context.Context, number int) (any, error) {
		pipeline := client.Pipeline()
		for offset := range command.Depth {
			values := make([]any, len(words))
			for i, word := range words {
				values[i] = word(number*command.Depth + offset)
			}
			pipeline.Do(ctx, values...)
		}
		return pipeline.Exec(ctx)
	}, nil
}

// Converts the replies of a pipeline to values that JSON can encode.
func plainReplies(commands []redis.Cmder) (replies []any) {
	for _, command := range commands {
		reply := command.(*redis.Cmd).Val()
		if fields, isMap := reply.(map[any]any); isMap {
			var pairs []string
			for field, value := range fields {
				pairs = append(pairs, fmt.Sprint(field, "=", value))
			}
			reply = pairs
		}
		replies = append(replies, reply)
	}
	return replies
}

// The backend of docs/start/tutorial.md, through a generated Java client.
//
// Usage: java Tutorial URL GAME, where the game has only the tutorial's invariant and leaderboard.

import java.util.*;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

public class Tutorial extends Checks {
    static Mutation add(String family, String qualifier, long amount, Long floor) {
        var increment = new IncrementMutation().op(IncrementMutation.OpEnum.INCREMENT);
        return new Mutation(increment.family(family).qualifier(qualifier).value(amount).floor(floor));
    }

    static Write write(String player, Mutation... mutations) {
        return new Write().playerId(new PlayerId(player)).mutations(List.of(mutations));
    }

    static List<WriteEvent> recording(String type, Map<String, Object> properties) {
        return List.of(new WriteEvent().eventType(type).properties(properties));
    }

    static void signUp(String player) throws ApiException {
        var absent = new PresencePrecondition().op(PresencePrecondition.OpEnum.ABSENT)
            .family("wallet").qualifier("gold");
        var write = write(player, set(ValueMutation.OpEnum.PUT, "wallet", "gold", 100))
            .preconditions(List.of(new Precondition(absent))).events(recording("login", Map.of()));
        state.transact(game, new TransactionRequest().addWritesItem(write).source(true), null, null);
    }

    static void purchase(String orderId, String player, String item, long price) throws ApiException {
        var write = write(player, add("wallet", "gold", -price, null), add("items", item, 1, null))
            .events(recording("purchase", Map.of("item", item, "price", price)));
        state.transact(game, new TransactionRequest().addWritesItem(write).sink(true), null, orderId);
    }

    static void trade(String tradeId, String seller, String buyer, String item, long price) throws ApiException {
        var sale = write(seller, add("items", item, -1, 0L), add("wallet", "gold", price, null))
            .events(recording("trade", Map.of("item", item, "price", price)));
        var payment = write(buyer, add("items", item, 1, null), add("wallet", "gold", -price, null));
        state.transact(game, new TransactionRequest().writes(List.of(sale, payment)), null, tradeId);
    }

    static void endMatch(String player, int score) throws ApiException {
        var write = write(player, set(ValueMutation.OpEnum.PUT, "stats", "score", score))
            .events(recording("match_end", Map.of("score", score)));
        state.transact(game, new TransactionRequest().addWritesItem(write), null, null);
    }

    static List<String> ranking() throws ApiException {
        var lines = new ArrayList<String>();
        var top = new LeaderboardsApi(client).readTop(game, "high_score", 10, null, null, null, null, null, null);
        for (LeaderboardEntry entry : top.getEntries()) {
            Object gold = read(entry.getPlayerId()).getState().get("wallet").get("gold");
            lines.add(entry.getRank() + ". " + entry.getPlayerId() + " " + integers(List.of(entry.getScore(), gold)));
        }
        return lines;
    }

    public static void main(String[] arguments) throws Exception {
        client = Library.connect(arguments[0]);
        game = arguments[1];
        state = new StateApi(client);

        signUp("ann");
        signUp("bob");
        purchase("order-1", "ann", "sword", 30);
        purchase("order-1", "ann", "sword", 30);
        trade("trade-1", "ann", "bob", "sword", 50);
        check("the invariant", "gold", failure(409, () -> purchase("order-2", "bob", "dragon", 500)).getInvariant());
        endMatch("ann", 120);
        endMatch("bob", 300);
        check("the ranking", List.of("1. bob [300, 50]", "2. ann [120, 120]"), ranking());

        var query = "SELECT player_id, event_type, item FROM events WHERE price > 0 ORDER BY price";
        var sales = List.of(List.of("ann", "purchase", "sword"), List.of("ann", "trade", "sword"));
        check("the sales", sales, new SqlApi(client).runSql(game, new SqlRequest().query(query)).getRows());
        // OkHttp's idle threads would delay the exit by a minute.
        System.exit(0);
    }
}

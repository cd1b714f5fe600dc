version: 2

models:
  - name: purchases
    description: One row per purchase, with the item's price.
    columns:
      - name: item
        data_tests:
          - not_null
          - relationships:
              arguments:
                to: ref('items')
                field: item
  - name: player_spend
    description: One row per paying player.
    columns:
      - name: player_id
        data_tests: [unique, not_null]
      - name: cents
        description: The sum of the player's purchases.
  - name: categories
    description: Revenue and buyers by category.
    columns:
      - name: category
        description: The category in the price list.
        data_tests:
          - accepted_values:
              arguments:
                values: [consumable, equipment]

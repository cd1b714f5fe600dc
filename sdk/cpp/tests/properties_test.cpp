// recorder_test.cpp checks the JSON of valid properties.
#include <galoo/properties.h>
#include <gtest/gtest.h>

#include <limits>

namespace galoo {

static_assert(!std::is_convertible_v<const wchar_t*, Value> && !std::is_convertible_v<const char16_t*, Value>);
static_assert(!std::is_convertible_v<int*, Value> && !std::is_convertible_v<char, Value>);

TEST(Properties, AnInvalidValueNamesItsProperty) {
    const auto error = [](const Value& value) { return Properties{{"x", value}, {"later", 1}}.error(); };
    EXPECT_EQ(error(std::numeric_limits<double>::quiet_NaN()), "");
    EXPECT_EQ(error(-std::numeric_limits<float>::infinity()), "");
    EXPECT_EQ(error("\xff"), R"(the property "x" is not valid UTF-8)");

    const std::string invalid_json = R"(the property "x" is not valid JSON of up to 64 levels)";
    EXPECT_EQ(error(Value::json(R"(1,"player_id":"bob")")), invalid_json);
    EXPECT_EQ(error(Value::json(std::string(65, '[') + std::string(65, ']'))), invalid_json);
    EXPECT_EQ(error(Value::json(std::string(64, '[') + std::string(64, ']'))), "");
}

TEST(Properties, NamesAreValidAndDistinct) {
    EXPECT_EQ(Properties().add("", 1).error(), "a property name has 0 bytes; it must have 1 to 256");
    EXPECT_EQ(Properties().add("\xc2", 1).error(), "a property name is not valid UTF-8");
    EXPECT_EQ(Properties().add("a", 1).add("a", 2).error(), R"(the property "a" is given twice)");
    EXPECT_EQ(Properties().add("ab", "a").add("a", 2).error(), "");
}

TEST(Properties, TheLimitIsTheSizeOfTheJsonObject) {
    const std::string longest(16384 - std::string(R"({"a":""})").size(), 'x');
    EXPECT_EQ(Properties().add("a", longest).error(), "");
    EXPECT_EQ(Properties().add("a", longest + "x").error(),
              R"(with "a", the properties have 16385 bytes of JSON; the limit is 16384)");
}

}  // namespace galoo

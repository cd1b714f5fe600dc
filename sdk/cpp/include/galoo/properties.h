// The properties of an event.
#pragma once

#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <string>
#include <string_view>
#include <type_traits>
#include <variant>
#include <vector>

namespace galoo {

namespace detail {

class Recorder;

template <typename T>
constexpr bool is_integer = std::is_integral_v<T> && !std::is_same_v<T, bool> && !std::is_same_v<T, char> &&
                            !std::is_same_v<T, wchar_t> && !std::is_same_v<T, char16_t> && !std::is_same_v<T, char32_t>;

}  // namespace detail

/// The value of a property: null, a boolean, an integer, a float, a UTF-8 string or JSON text. NaN and infinities are
/// recorded as null.
///
/// Like `std::string_view`, it does not own its text, so use it only as an argument. Wide strings, other pointers,
/// characters and enumerations do not compile, because their implicit conversions would record a wrong value.
class Value {
public:
    Value(std::nullptr_t) {}
    Value(std::string_view text) : content_(text) {}
    Value(const std::string& text) : content_(std::string_view(text)) {}
    /// A null pointer is recorded as null.
    Value(const char* text) : content_(text == nullptr ? Content() : Content(std::string_view(text))) {}

    template <
        typename T,
        std::enable_if_t<std::is_same_v<T, bool> || std::is_same_v<T, float> || std::is_same_v<T, double>, int> = 0>
    Value(T value) : content_(std::in_place_type<T>, value) {}

    template <typename T, std::enable_if_t<detail::is_integer<T>, int> = 0>
    Value(T value)
        : content_(std::in_place_type<std::conditional_t<std::is_signed_v<T>, std::int64_t, std::uint64_t>>, value) {}

    /// Returns a value for JSON text of up to 64 levels, such as `[1.5, 2]`.
    static Value json(std::string_view text) {
        Value value(nullptr);
        value.content_ = JsonText{text};
        return value;
    }

private:
    friend class Properties;

    struct JsonText {
        std::string_view text;
    };
    using Content =
        std::variant<std::monostate, bool, std::int64_t, std::uint64_t, float, double, std::string_view, JsonText>;

    Content content_;
};

/// A name and a value, for the constructor of `Properties`.
struct Property {
    std::string_view name;
    Value value;
};

/// Named values, such as `{{"level", 3}, {"mode", "hard"}}`. They are copied, and may have 16 KiB as JSON.
///
/// After an invalid or repeated name or an invalid value, `GameClient::record` refuses the event and reports the cause.
class Properties {
public:
    Properties() = default;
    Properties(std::initializer_list<Property> properties);

    /// Adds a property. Its name has 1 to 256 bytes of UTF-8.
    Properties& add(std::string_view name, const Value& value);

    /// Returns why the properties are invalid, or an empty string.
    [[nodiscard]] const std::string& error() const { return error_; }

private:
    friend class detail::Recorder;

    /// The position of a quoted name in `members_`.
    struct Span {
        std::size_t offset;
        std::size_t size;
    };

    [[nodiscard]] bool contains(std::string_view quoted_name) const;
    /// Appends the value of `name` to `members_`. Returns the end of a sentence that says why it is invalid, or null.
    const char* append(std::string_view name, const Value& value);

    /// The members of a JSON object, each followed by a comma.
    std::string members_;
    std::vector<Span> names_;
    std::string error_;
    /// The last property in which null has replaced NaN or an infinity.
    std::string non_finite_name_;
};

}  // namespace galoo

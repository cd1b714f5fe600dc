// Encodes properties as JSON while they are added, so that recording an event only copies text.
#include <galoo/properties.h>

#include <algorithm>
#include <array>
#include <charconv>

#include "json.h"
#include "text.h"

namespace galoo {
namespace {

constexpr std::size_t properties_bytes_max = std::size_t{16} << 10;
/// This leaves space for the levels of the event itself within the node's limit of 128.
constexpr int json_depth_max = 64;

/// Appends the shortest text that reads back as `number`, and returns it.
template <typename Number>
std::string_view append_number(std::string& out, Number number) {
    std::array<char, 32> digits{};
    const char* end = std::to_chars(digits.data(), digits.data() + digits.size(), number).ptr;
    const auto size = static_cast<std::size_t>(end - digits.data());
    out.append(digits.data(), size);
    return std::string_view(out).substr(out.size() - size);
}

/// Appends null for NaN or an infinity, and then returns false.
template <typename Float>
bool append_float(std::string& out, Float number) {
    // The text is tested instead of the number, because games compile with options that assume finite numbers.
    const std::string_view text = append_number(out, number);
    if (text.find('n') != std::string_view::npos) {
        out.resize(out.size() - text.size());
        out += "null";
        return false;
    }
    // Without a fraction, the node would store an integer, and the type of the column would depend on the value.
    if (text.find_first_of(".e") == std::string_view::npos) out += ".0";
    return true;
}

}  // namespace

Properties::Properties(std::initializer_list<Property> properties) {
    if (properties.size() == 0) return;
    names_.reserve(properties.size());
    members_.reserve(32 * properties.size());
    for (const Property& property : properties) add(property.name, property.value);
}

Properties& Properties::add(std::string_view name, const Value& value) {
    if (!error_.empty()) return *this;
    if (auto failure = detail::validate_name("a property name", name)) {
        error_ = std::move(*failure);
        return *this;
    }

    const std::size_t offset = members_.size();
    detail::append_quoted(members_, name);
    const bool is_repeated = contains(std::string_view(members_).substr(offset));
    names_.push_back({offset, members_.size() - offset});
    members_ += ':';
    const char* reason = is_repeated ? "is given twice" : append(name, value);
    members_ += ',';

    // The object has two braces, and one comma less.
    const std::size_t bytes = members_.size() + 1;
    if (reason != nullptr) {
        error_ = "the property " + detail::to_json(name) + " " + reason;
    } else if (bytes > properties_bytes_max) {
        error_ = "with " + detail::to_json(name) + ", the properties have " + std::to_string(bytes) +
                 " bytes of JSON; the limit is " + std::to_string(properties_bytes_max);
    }
    return *this;
}

bool Properties::contains(std::string_view quoted_name) const {
    const std::string_view members = members_;
    return std::any_of(names_.begin(), names_.end(),
                       [&](const Span& name) { return members.substr(name.offset, name.size) == quoted_name; });
}

const char* Properties::append(std::string_view name, const Value& value) {
    const auto* content = &value.content_;
    if (const auto* single = std::get_if<float>(content)) {
        if (!append_float(members_, *single)) non_finite_name_ = name;
    } else if (const auto* number = std::get_if<double>(content)) {
        if (!append_float(members_, *number)) non_finite_name_ = name;
    } else if (const auto* text = std::get_if<std::string_view>(content)) {
        if (!detail::is_utf8(*text)) return "is not valid UTF-8";
        detail::append_quoted(members_, *text);
    } else if (const auto* integer = std::get_if<std::int64_t>(content)) {
        append_number(members_, *integer);
    } else if (const auto* natural = std::get_if<std::uint64_t>(content)) {
        append_number(members_, *natural);
    } else if (const auto* flag = std::get_if<bool>(content)) {
        members_ += *flag ? "true" : "false";
    } else if (const auto* json = std::get_if<Value::JsonText>(content)) {
        if (!detail::Json::parse(json->text, json_depth_max).exists()) return "is not valid JSON of up to 64 levels";
        // An event is one line. In valid JSON, a line break can only be whitespace.
        for (const char byte : json->text) {
            if (byte != '\n' && byte != '\r') members_ += byte;
        }
    } else {
        members_ += "null";
    }
    return nullptr;
}

}  // namespace galoo

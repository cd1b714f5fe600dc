# Games build this library with the toolchains of their engines and platforms, which lag behind. That sets the lowest
# versions of CMake and C++.
cmake_minimum_required(VERSION 3.16...4.4)

# A package has its version in a file. A checkout has that of the Cargo workspace.
if(EXISTS "${CMAKE_CURRENT_SOURCE_DIR}/version.txt")
  file(STRINGS "${CMAKE_CURRENT_SOURCE_DIR}/version.txt" galoo_version)
else()
  file(STRINGS "${CMAKE_CURRENT_SOURCE_DIR}/../../Cargo.toml" galoo_version REGEX "^version = ")
endif()
string(REGEX MATCH "[0-9]+\\.[0-9]+\\.[0-9]+" galoo_version "${galoo_version}")
project(galoo VERSION "${galoo_version}" LANGUAGES CXX)

option(GALOO_WITH_CURL "Include the default transport, which needs libcurl" ON)
option(GALOO_DEVELOPMENT "Build the tests and the benchmark of a checkout, with warnings as errors" OFF)

get_property(galoo_has_configurations GLOBAL PROPERTY GENERATOR_IS_MULTI_CONFIG)
if(CMAKE_SOURCE_DIR STREQUAL CMAKE_CURRENT_SOURCE_DIR AND NOT CMAKE_BUILD_TYPE AND NOT galoo_has_configurations)
  set(CMAKE_BUILD_TYPE Release CACHE STRING "The build type" FORCE)
endif()
if(GALOO_DEVELOPMENT)
  # Unreal treats shadowing, narrowing and undefined macros as errors.
  add_compile_options(-Wall -Wextra -Wpedantic -Wconversion -Wshadow -Wundef -Werror)
  set(CMAKE_CXX_STANDARD 17 CACHE STRING "The C++ standard")
  set(CMAKE_CXX_EXTENSIONS OFF)
endif()

include(GNUInstallDirs)
include(CMakePackageConfigHelpers)
find_package(Threads REQUIRED)
find_package(ZLIB REQUIRED)

# The library is static, because its interface has standard library types and therefore no stable ABI.
add_library(galoo STATIC
  src/curl_transport.cpp
  src/delivery.cpp
  src/device.cpp
  src/endpoint.cpp
  src/error.cpp
  src/files.cpp
  src/game_client.cpp
  src/json.cpp
  src/line.cpp
  src/notifier.cpp
  src/properties.cpp
  src/queue.cpp
  src/recorder.cpp
  src/state.cpp
  src/store.cpp
  src/text.cpp
  src/token_issuer.cpp)
add_library(galoo::galoo ALIAS galoo)
# In a C++20 project, the scan for modules would need a tool that some toolchains lack.
set_target_properties(galoo PROPERTIES POSITION_INDEPENDENT_CODE ON CXX_VISIBILITY_PRESET hidden
  CXX_SCAN_FOR_MODULES OFF)
target_compile_features(galoo PUBLIC cxx_std_17)
target_include_directories(galoo PUBLIC
  "$<BUILD_INTERFACE:${CMAKE_CURRENT_SOURCE_DIR}/include>" "$<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>")
target_link_libraries(galoo PRIVATE Threads::Threads ZLIB::ZLIB)
if(MSVC)
  # The library neither throws nor catches. The exception mode is left to the game, whose standard library must agree.
  target_compile_options(galoo PRIVATE /GR-)
else()
  target_compile_options(galoo PRIVATE -fno-exceptions -fno-rtti)
endif()
if(GALOO_WITH_CURL)
  find_package(CURL 7.66 REQUIRED)
  target_link_libraries(galoo PRIVATE CURL::libcurl)
  target_compile_definitions(galoo PRIVATE GALOO_WITH_CURL)
  set(galoo_find_curl "find_dependency(CURL)")
endif()

set(galoo_config_directory "${CMAKE_INSTALL_LIBDIR}/cmake/galoo")
configure_file(cmake/galoo-config.cmake.in galoo-config.cmake @ONLY)
write_basic_package_version_file(galoo-config-version.cmake COMPATIBILITY SameMajorVersion)
install(TARGETS galoo EXPORT galoo-targets ARCHIVE DESTINATION "${CMAKE_INSTALL_LIBDIR}")
install(DIRECTORY include/galoo DESTINATION "${CMAKE_INSTALL_INCLUDEDIR}")
install(EXPORT galoo-targets NAMESPACE galoo:: DESTINATION "${galoo_config_directory}")
install(FILES "${CMAKE_CURRENT_BINARY_DIR}/galoo-config.cmake" "${CMAKE_CURRENT_BINARY_DIR}/galoo-config-version.cmake"
  DESTINATION "${galoo_config_directory}")

if(GALOO_DEVELOPMENT)
  add_subdirectory(tests)
  add_subdirectory(programs)
endif()
